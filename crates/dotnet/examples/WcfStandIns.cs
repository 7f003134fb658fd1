// The parts of the package System.ServiceModel.Primitives that the chat and the tests use. See Wcf.props.
namespace System.ServiceModel;

[AttributeUsage(AttributeTargets.Interface)]
public sealed class ServiceContractAttribute : Attribute
{
    public string? Name { get; set; }

    public string? Namespace { get; set; }

    public Type? CallbackContract { get; set; }
}

[AttributeUsage(AttributeTargets.Method)]
public sealed class OperationContractAttribute : Attribute
{
    public bool IsOneWay { get; set; }

    public string? Action { get; set; }
}

[AttributeUsage(AttributeTargets.Parameter)]
public sealed class MessageParameterAttribute : Attribute
{
    public string? Name { get; set; }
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

public enum ConcurrencyMode
{
#pragma warning disable CA1720 // It is WCF's name.
    Single,
#pragma warning restore CA1720
    Reentrant,
    Multiple,
}

public interface IClientChannel : IDisposable
{
    event EventHandler Closing;

    event EventHandler Closed;

    void Open();

    IAsyncResult BeginOpen(AsyncCallback? callback, object? state);

    void EndOpen(IAsyncResult result);

    void Close();

    void Close(TimeSpan timeout);

    T GetProperty<T>() where T : class;
}
