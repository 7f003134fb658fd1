using System.Reflection;
using System.Runtime.ExceptionServices;
using System.Runtime.Serialization;
using System.Xml;

namespace PeerChannel.ServiceModel;

/// <summary>An argument of a call, or a field or property of its message contract, and the XML element for that.</summary>
/// <remarks>
/// The element has the name from the source code, which release 0.4.0 expects. If the contract gives the part another
/// name, that is in the attribute <c>part</c>.
/// </remarks>
internal sealed class MessagePart
{
    private const string NameAttribute = "part";

    private readonly string elementName;
    private readonly DataContractSerializer serializer;

    private MessagePart(string elementName, string? name, Type type, string xmlNamespace, Type[] knownTypes, Quotas quotas)
    {
        this.elementName = elementName;
        Name = name ?? elementName;
        Type = type;
        serializer = new DataContractSerializer(type == typeof(Stream) ? typeof(byte[]) : type, new DataContractSerializerSettings
        {
            RootName = new XmlDictionary().Add(elementName),
            RootNamespace = new XmlDictionary().Add(xmlNamespace),
            KnownTypes = knownTypes,
            MaxItemsInObjectGraph = quotas.ObjectsMax,
        });
    }

    /// <summary>The name in the contract.</summary>
    public string Name { get; }

    public Type Type { get; }

    /// <summary>The field or property, unless the part is an argument.</summary>
    public MemberInfo? Member { get; private set; }

    public static MessagePart Of(ParameterInfo parameter, string xmlNamespace, Type[] knownTypes, Quotas quotas)
    {
        string? name = Attributes.NameIn(parameter.GetCustomAttributesData(), "MessageParameter");
        return new MessagePart(parameter.Name!, name, parameter.ParameterType, xmlNamespace, knownTypes, quotas);
    }

    public static MessagePart Of(MemberInfo member, string xmlNamespace, Type[] knownTypes, Quotas quotas)
    {
        string? name = Attributes.NameIn(member.GetCustomAttributesData(), "MessageBodyMember", "MessageHeader", "MessageHeaderArray");
        Type type = (member as FieldInfo)?.FieldType ?? ((PropertyInfo)member).PropertyType;
        return new MessagePart(member.Name, name, type, xmlNamespace, knownTypes, quotas) { Member = member };
    }

    /// <summary>Returns the index of the part whose element the reader is at, or -1.</summary>
    /// <param name="parts">The parts of an operation.</param>
    /// <param name="reader">The reader of a call.</param>
    /// <param name="namesParts">Whether the sender sets the attribute <c>part</c> where the two names differ.</param>
    public static int IndexIn(MessagePart[] parts, XmlReader reader, bool namesParts)
    {
        string name = reader.GetAttribute(NameAttribute) ?? reader.LocalName;
        // A header and a member of the body may have one name.
        int index = Array.FindIndex(parts, part => part.elementName == reader.LocalName && (part.Name == name || !namesParts));
        return index >= 0 ? index : Array.FindIndex(parts, part => part.Name == name);
    }

    public void Write(XmlDictionaryWriter writer, object? value)
    {
        if (Type == typeof(Stream) && value is Stream stream)
        {
            value = ReadToEnd(stream);
        }
        try
        {
            serializer.WriteStartObject(writer, value);
            if (Name != elementName)
            {
                writer.WriteAttributeString(NameAttribute, Name);
            }
            serializer.WriteObjectContent(writer, value);
            serializer.WriteEndObject(writer);
        }
        catch (TargetInvocationException error) when (error.InnerException is not null)
        {
            // Mono's serializer uses reflection, and does not unwrap its own errors.
            ExceptionDispatchInfo.Capture(error.GetBaseException()).Throw();
        }
    }

    public object? Read(XmlDictionaryReader reader)
    {
        object? value = serializer.ReadObject(reader, verifyObjectName: false);
        return Type == typeof(Stream) && value is byte[] bytes ? new MemoryStream(bytes, writable: false) : value;
    }

    public object? Get(object message) => Member is FieldInfo field ? field.GetValue(message) : ((PropertyInfo)Member!).GetValue(message);

    public void Set(object message, object? value)
    {
        if (Member is FieldInfo field)
        {
            field.SetValue(message, value);
        }
        else
        {
            ((PropertyInfo)Member!).SetValue(message, value);
        }
    }

    private byte[] ReadToEnd(Stream stream)
    {
        using var bytes = new MemoryStream();
        byte[] buffer = new byte[64 << 10];
        int count;
        while ((count = stream.Read(buffer, 0, buffer.Length)) > 0)
        {
            bytes.Write(buffer, 0, count);
            if (bytes.Length > Quotas.MessageBytesMax)
            {
                throw new PublishException($"the stream {Name} has more than {Quotas.MessageBytesMax} bytes, but a call is one message", "too_large");
            }
        }
        return bytes.ToArray();
    }
}
