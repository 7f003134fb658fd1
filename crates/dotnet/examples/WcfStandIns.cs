// The parts of the package System.ServiceModel.Primitives that the chat and the tests use. See Wcf.props.
namespace System.ServiceModel;

[AttributeUsage(AttributeTargets.Interface)]
public sealed class ServiceContractAttribute : Attribute
{
    public string? Namespace { get; set; }

    public Type? CallbackContract { get; set; }
}

[AttributeUsage(AttributeTargets.Method)]
public sealed class OperationContractAttribute : Attribute
{
    public bool IsOneWay { get; set; }
}

[AttributeUsage(AttributeTargets.Interface)]
public sealed class ServiceKnownTypeAttribute(Type type) : Attribute
{
    public Type Type => type;
}

[AttributeUsage(AttributeTargets.Class)]
public sealed class MessageContractAttribute : Attribute;

[AttributeUsage(AttributeTargets.Field | AttributeTargets.Property)]
public sealed class MessageBodyMemberAttribute : Attribute;

public interface IClientChannel : IDisposable
{
    event EventHandler Closing;

    event EventHandler Closed;

    void Open();

    void Close();

    T GetProperty<T>() where T : class;
}
