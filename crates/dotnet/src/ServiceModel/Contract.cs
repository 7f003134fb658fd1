using System.Reflection;
using System.Xml;

namespace PeerChannel.ServiceModel;

/// <summary>The operations of a <c>[ServiceContract]</c>, and those that an instance receives.</summary>
internal sealed class Contract
{
    private const string DefaultNamespace = "http://tempuri.org/";

    private readonly Dictionary<MethodInfo, Operation> sent = [];
    private readonly Dictionary<XmlQualifiedName, Operation> received = [];
    private readonly Dictionary<string, Operation> receivedByAction = [];

    /// <summary>The contract, and then those that it extends.</summary>
    private readonly Type[] contracts;

    /// <summary>The contracts and callback contracts. The known types of each apply to all operations.</summary>
    private readonly Type[] interfaces;
    private readonly Quotas quotas;

    /// <param name="channel">The contract, or an interface that extends it with <c>IClientChannel</c>.</param>
    /// <param name="instance">The receiver, if there is one.</param>
    /// <param name="quotas">The limits of its arguments.</param>
    public Contract(Type channel, object? instance, Quotas quotas)
    {
        this.quotas = quotas;
        contracts = [.. WithBases(channel).Where(type => Attributes.Find(type, "ServiceContract") is not null)];
        if (!channel.IsInterface || contracts.Length == 0)
        {
            throw new ArgumentException($"{channel} is not an interface with [ServiceContract]");
        }
        IEnumerable<Type> callbacks = contracts.Select(it => Attributes.Find(it, "ServiceContract")!.Property("CallbackContract")).OfType<Type>();
        interfaces = [.. contracts.Concat(callbacks.SelectMany(WithBases))];
        foreach (Type contract in contracts)
        {
            Attribute attribute = Attributes.Find(contract, "ServiceContract")!;
            foreach (Operation operation in Operations(contract, NameOf(contract)))
            {
                sent[operation.Method] = operation;
            }
            if (instance is not null)
            {
                AddReceived((Type?)attribute.Property("CallbackContract"), contract, instance);
            }
        }
        if (instance is not null && received.Count == 0)
        {
            throw new ArgumentException(
                $"{instance.GetType()} implements neither {contracts[0]} nor its callback contract; give the object itself, not an InstanceContext");
        }
        Attribute first = Attributes.Find(contracts[0], "ServiceContract")!;
        Name = NameOf(contracts[0]).Name;
        ClientChannel = first.GetType().Assembly.GetType("System.ServiceModel.IClientChannel");
    }

    public string Name { get; }

    /// <summary>WCF's <c>IClientChannel</c>, from the assembly that the program uses.</summary>
    public Type? ClientChannel { get; }

    /// <summary>The names of the contract and of those that it extends.</summary>
    public IEnumerable<string> Names => contracts.Select(contract => NameOf(contract).Name).Distinct();

    /// <summary>Returns the names of the extended contracts that have an operation, each before its bases.</summary>
    public IEnumerable<string> BasesWith(Operation operation) => contracts
        .Where(operation.Method.DeclaringType!.IsAssignableFrom)
        .OrderByDescending(contract => contract.GetInterfaces().Length)
        .Select(contract => NameOf(contract).Name)
        .Where(name => name != Name)
        .Distinct();

    public Operation? FindSent(MethodInfo method) => sent.TryGetValue(method, out Operation? operation) ? operation : null;

    /// <summary>Finds the operation of a call by its action, as WCF does, or by its name if it has none.</summary>
    /// <exception cref="InvalidDataException">The instance has no such operation.</exception>
    public Operation FindReceived(CallHeader call)
    {
        // The name comes first, because several operations may have one action.
        if (received.TryGetValue(call.Name, out Operation? operation) && (call.Action ?? operation.Action) == operation.Action)
        {
            return operation;
        }
        if (call.Action is null)
        {
            throw new InvalidDataException($"the contract has no operation {call.Name.Name} in the namespace \"{call.Name.Namespace}\"");
        }
        return receivedByAction.TryGetValue(call.Action, out operation)
            ? operation
            : throw new InvalidDataException($"the contract has no operation with the action {call.Action}");
    }

    /// <summary>An instance receives the callback contract, or, like a service, the contract itself.</summary>
    private void AddReceived(Type? callback, Type contract, object instance)
    {
        Type[] types = callback is not null && callback.IsInstanceOfType(instance) ? [.. WithBases(callback)] : [contract];
        foreach (Type type in types.Where(type => type.IsInstanceOfType(instance)))
        {
            // A base of the callback contract may be a contract with its own name.
            bool hasOwnName = type != callback && Attributes.Find(type, "ServiceContract") is not null;
            foreach (Operation operation in Operations(type, NameOf(hasOwnName ? type : contract)))
            {
                Add(received, operation.Name, operation);
                Add(receivedByAction, operation.Action, operation);
                // The callback contract may be a service contract that senders use directly.
                if (type == callback && Attributes.Find(type, "ServiceContract") is not null)
                {
                    var direct = new Operation(operation.Method, NameOf(type), interfaces, quotas);
                    Add(receivedByAction, direct.Action, direct);
                }
            }
        }
    }

    /// <summary>As in WCF, a synchronous method takes precedence over its asynchronous twin.</summary>
    private static void Add<TKey>(Dictionary<TKey, Operation> operations, TKey key, Operation operation)
        where TKey : notnull
    {
        if (operation.Method.ReturnType == typeof(void) || !operations.ContainsKey(key))
        {
            operations[key] = operation;
        }
    }

    private static XmlQualifiedName NameOf(Type contract)
    {
        Attribute attribute = Attributes.Find(contract, "ServiceContract")!;
        return new XmlQualifiedName((string?)attribute.Property("Name") ?? contract.Name, (string?)attribute.Property("Namespace") ?? DefaultNamespace);
    }

    private List<Operation> Operations(Type type, XmlQualifiedName contract)
    {
        List<Operation> operations = [.. type.GetMethods()
            .Where(method => Attributes.Find(method, "OperationContract") is not null)
            .Select(method => new Operation(method, contract, interfaces, quotas))];
        if (operations.GroupBy(it => (it.Name, it.Method.ReturnType)).FirstOrDefault(same => same.Count() > 1) is { } overloads)
        {
            throw new ArgumentException($"{type} has two operations named {overloads.Key.Name.Name}: give one another Name");
        }
        return operations;
    }

    private static IEnumerable<Type> WithBases(Type type) => type.GetInterfaces().Prepend(type);
}
