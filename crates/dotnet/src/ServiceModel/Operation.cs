using System.Globalization;
using System.Reflection;
using System.Xml;

namespace PeerChannel.ServiceModel;

/// <summary>
/// A one-way operation, and the XML of its calls: an element named after the operation, with one child for each
/// argument, or for each member of a <c>[MessageContract]</c>. Only declared and known types are deserialized.
/// </summary>
internal sealed class Operation
{
    private readonly Type? messageType;
    private readonly MessagePart[] parts;

    /// <summary>The index in <see cref="parts"/> of the member with <c>[PeerHopCount]</c>, or -1.</summary>
    private readonly int hopCount = -1;

    /// <param name="method">A method with <c>[OperationContract]</c>.</param>
    /// <param name="contract">The name of its service contract.</param>
    /// <param name="contracts">The interfaces whose known types apply.</param>
    /// <param name="quotas">The limits of its arguments.</param>
    public Operation(MethodInfo method, XmlQualifiedName contract, IEnumerable<Type> contracts, Quotas quotas)
    {
        Method = method;
        Attribute attribute = Attributes.Find(method, "OperationContract")!;
        RequireSupported(attribute);
        string name = method.Name;
        if (method.ReturnType == typeof(Task) && name.EndsWith("Async", StringComparison.Ordinal))
        {
            name = name.Remove(name.Length - "Async".Length);
        }
        Name = new XmlQualifiedName((string?)attribute.Property("Name") ?? name, contract.Namespace);
        Action = (string?)attribute.Property("Action") ?? DefaultAction(contract, Name.Name);
        Type[] knownTypes = [.. KnownTypes(method).Concat(contracts.SelectMany(KnownTypes)).Distinct()];

        ParameterInfo[] parameters = method.GetParameters();
        if (parameters.Length == 1 && Attributes.Has(parameters[0].ParameterType, "MessageContract"))
        {
            messageType = parameters[0].ParameterType;
            parts = [.. MessageMembers(messageType).Select(member => MessagePart.Of(member, contract.Namespace, knownTypes, quotas))];
            hopCount = Array.FindIndex(parts, part => Attributes.Has(part.Member!, "PeerHopCount"));
        }
        else
        {
            parts = [.. parameters.Select(parameter => MessagePart.Of(parameter, contract.Namespace, knownTypes, quotas))];
        }
    }

    public MethodInfo Method { get; }

    public XmlQualifiedName Name { get; }

    public string Action { get; }

    /// <summary>Returns the XML of a call that is published in <paramref name="channels"/>, and its hop count if it has one.</summary>
    public (byte[] Xml, long? Hops) Serialize(object?[] arguments, IReadOnlyList<string> channels)
    {
        object?[] values = arguments;
        if (messageType is not null)
        {
            object message = arguments[0] ?? throw new ArgumentNullException(Method.GetParameters()[0].Name);
            values = [.. parts.Select(part => part.Get(message))];
        }
        using var xml = new MemoryStream();
        using (XmlDictionaryWriter writer = XmlDictionaryWriter.CreateTextWriter(xml))
        {
            new CallHeader(Name, Action, channels).Write(writer);
            for (int index = 0; index < parts.Length; index++)
            {
                parts[index].Write(writer, values[index]);
            }
            writer.WriteEndElement();
        }
        return (xml.ToArray(), hopCount < 0 ? null : Convert.ToInt64(values[hopCount], CultureInfo.InvariantCulture));
    }

    /// <summary>Returns the arguments of a call. As in WCF, missing ones get their default, and unknown ones are ignored.</summary>
    public object?[] Deserialize(XmlDictionaryReader reader, CallHeader header, int? hopsLeft)
    {
        if (header.Name.Namespace != Name.Namespace)
        {
            throw new InvalidDataException($"the action {Action} has the namespace \"{Name.Namespace}\" here, not \"{header.Name.Namespace}\"");
        }
        object?[] values = new object?[parts.Length];
        if (!reader.IsEmptyElement)
        {
            reader.ReadStartElement();
            while (reader.IsStartElement())
            {
                int index = reader.NamespaceURI == Name.Namespace ? MessagePart.IndexIn(parts, reader, header.Action is not null) : -1;
                if (index < 0)
                {
                    reader.Skip();
                }
                else
                {
                    values[index] = parts[index].Read(reader);
                }
            }
            reader.ReadEndElement();
        }
        if (messageType is null)
        {
            return values;
        }
        if (hopCount >= 0 && hopsLeft is not null)
        {
            values[hopCount] = Convert.ChangeType(hopsLeft, parts[hopCount].Type, CultureInfo.InvariantCulture);
        }
        object message = Activator.CreateInstance(messageType, nonPublic: true)!;
        for (int index = 0; index < parts.Length; index++)
        {
            parts[index].Set(message, values[index]);
        }
        return [message];
    }

    private static string DefaultAction(XmlQualifiedName contract, string operation)
    {
        string prefix = contract.Namespace switch
        {
            "" => "urn:",
            string text when text[text.Length - 1] == '/' => text,
            string text => text + "/",
        };
        return $"{prefix}{contract.Name}/{operation}";
    }

    private void RequireSupported(Attribute attribute)
    {
        string? problem = null;
        if (attribute.Property("IsOneWay") is not true)
        {
            problem = "is not one-way, which Peer Channel requires; for replies, use MeshChannel.RequestAsync";
        }
        else if (Method.ReturnType != typeof(void) && Method.ReturnType != typeof(Task))
        {
            problem = "must return void or Task";
        }
        else if (Method.GetParameters().Any(it => it.ParameterType.IsByRef || it.ParameterType.FullName == "System.ServiceModel.Channels.Message"))
        {
            problem = "has a parameter that is passed by reference, or is an untyped Message";
        }
        else if ((Attributes.Find(Method, "XmlSerializerFormat") ?? Attributes.Find(Method.DeclaringType!, "XmlSerializerFormat")) is not null)
        {
            problem = "has [XmlSerializerFormat], but only data contracts are supported";
        }
        if (problem is not null)
        {
            throw new ArgumentException($"the operation {Method.DeclaringType}.{Method.Name} {problem}");
        }
    }

    private static IEnumerable<Type> KnownTypes(MemberInfo member) => Attributes.All(member, "ServiceKnownType").SelectMany(attribute =>
    {
        if (attribute.Property("Type") is Type type)
        {
            return [type];
        }
        Type owner = (Type?)attribute.Property("DeclaringType") ?? member as Type ?? member.DeclaringType!;
        string name = (string)attribute.Property("MethodName")!;
        MethodInfo provider = owner.GetMethod(name, BindingFlags.Static | BindingFlags.Public | BindingFlags.NonPublic)
            ?? throw new ArgumentException($"[ServiceKnownType] names {owner}.{name}, which is not a static method");
        return (IEnumerable<Type>)provider.Invoke(null, [member])!;
    });

    private static IEnumerable<MemberInfo> MessageMembers(Type? type)
    {
        const BindingFlags Declared = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic | BindingFlags.DeclaredOnly;
        string[] markers = ["MessageBodyMember", "MessageHeader", "MessageHeaderArray", "PeerHopCount"];
        return type is null
            ? []
            : MessageMembers(type.BaseType).Concat(type.GetMembers(Declared).Where(it => markers.Any(name => Attributes.Has(it, name))));
    }
}
