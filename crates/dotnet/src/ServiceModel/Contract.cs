using System.Reflection;
using System.Xml;

namespace PeerChannel.ServiceModel;

/// <summary>The operations of a <c>[ServiceContract]</c>, and those that an instance receives.</summary>
internal sealed class Contract
{
    private const string DefaultNamespace = "http://tempuri.org/";

    private readonly Dictionary<MethodInfo, Operation> sent = [];
    private readonly Dictionary<XmlQualifiedName, Operation> received = [];

    /// <summary>The contracts and callback contracts. The known types of each apply to all operations.</summary>
    private readonly Type[] interfaces;

    /// <param name="channel">The contract, or an interface that extends it with <c>IClientChannel</c>.</param>
    /// <param name="instance">The receiver, if there is one.</param>
    public Contract(Type channel, object? instance)
    {
        Type[] contracts = [.. WithBases(channel).Where(type => Attributes.Find(type, "ServiceContract") is not null)];
        if (!channel.IsInterface || contracts.Length == 0)
        {
            throw new ArgumentException($"{channel} is not an interface with [ServiceContract]");
        }
        IEnumerable<Type> callbacks = contracts.Select(it => Attributes.Find(it, "ServiceContract")!.Property("CallbackContract")).OfType<Type>();
        interfaces = [.. contracts.Concat(callbacks.SelectMany(WithBases))];
        foreach (Type contract in contracts)
        {
            Attribute attribute = Attributes.Find(contract, "ServiceContract")!;
            string xmlNamespace = (string?)attribute.Property("Namespace") ?? DefaultNamespace;
            foreach (Operation operation in Operations(contract, xmlNamespace))
            {
                sent[operation.Method] = operation;
            }
            if (instance is not null)
            {
                AddReceived((Type?)attribute.Property("CallbackContract"), contract, xmlNamespace, instance);
            }
        }
        if (instance is not null && received.Count == 0)
        {
            throw new ArgumentException(
                $"{instance.GetType()} implements neither {contracts[0]} nor its callback contract; give the object itself, not an InstanceContext");
        }
        Attribute first = Attributes.Find(contracts[0], "ServiceContract")!;
        Name = (string?)first.Property("Name") ?? contracts[0].Name;
        ClientChannel = first.GetType().Assembly.GetType("System.ServiceModel.IClientChannel");
    }

    public string Name { get; }

    /// <summary>WCF's <c>IClientChannel</c>, from the assembly that the program uses.</summary>
    public Type? ClientChannel { get; }

    public Operation? FindSent(MethodInfo method) => sent.TryGetValue(method, out Operation? operation) ? operation : null;

    public Operation? FindReceived(XmlQualifiedName name) => received.TryGetValue(name, out Operation? operation) ? operation : null;

    /// <summary>An instance receives the callback contract, or, like a service, the contract itself.</summary>
    private void AddReceived(Type? callback, Type contract, string xmlNamespace, object instance)
    {
        Type[] types = callback is not null && callback.IsInstanceOfType(instance) ? [.. WithBases(callback)] : [contract];
        foreach (Type type in types.Where(type => type.IsInstanceOfType(instance)))
        {
            // A base of the callback contract may be a contract with its own namespace.
            Attribute? own = type == callback ? null : Attributes.Find(type, "ServiceContract");
            string typeNamespace = own is null ? xmlNamespace : (string?)own.Property("Namespace") ?? DefaultNamespace;
            foreach (Operation operation in Operations(type, typeNamespace))
            {
                // As in WCF, a synchronous method takes precedence over its asynchronous twin.
                if (operation.Method.ReturnType == typeof(void) || !received.ContainsKey(operation.Name))
                {
                    received[operation.Name] = operation;
                }
            }
        }
    }

    private List<Operation> Operations(Type type, string xmlNamespace)
    {
        List<Operation> operations = [.. type.GetMethods()
            .Where(method => Attributes.Find(method, "OperationContract") is not null)
            .Select(method => new Operation(method, xmlNamespace, interfaces))];
        if (operations.GroupBy(it => (it.Name, it.Method.ReturnType)).FirstOrDefault(same => same.Count() > 1) is { } overloads)
        {
            throw new ArgumentException($"{type} has two operations named {overloads.Key.Name.Name}: give one another Name");
        }
        return operations;
    }

    private static IEnumerable<Type> WithBases(Type type) => type.GetInterfaces().Prepend(type);
}
