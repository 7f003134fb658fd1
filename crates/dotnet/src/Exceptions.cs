#if !NET
using System.Runtime.Serialization;
#endif

namespace PeerChannel;

/// <summary>
/// The base of this package's exceptions. A bad argument throws <see cref="ArgumentException"/> instead.
/// </summary>
[Serializable]
public class MeshException : Exception
{
    internal MeshException(string message, string code) : base(message) => Code = code;

#if !NET
    // Mono serializes the exceptions that a contract's proxy throws.
    private protected MeshException(SerializationInfo info, StreamingContext context) : base(info, context) =>
        Code = info.GetString(nameof(Code));

    /// <inheritdoc/>
    public override void GetObjectData(SerializationInfo info, StreamingContext context)
    {
        base.GetObjectData(info, context);
        info.AddValue(nameof(Code), Code);
    }
#endif

    /// <summary>The cause, such as <c>too_large</c>. The codes are the same in every language.</summary>
    public string Code { get; }
}

/// <summary>The node has left the mesh, or the object has been disposed.</summary>
[Serializable]
public sealed class MeshClosedException : MeshException
{
    internal MeshClosedException(string message) : base(message, "left") { }

#if !NET
    private MeshClosedException(SerializationInfo info, StreamingContext context) : base(info, context) { }
#endif
}

/// <summary>The node could not start, for example without a credential or because its port is in use.</summary>
[Serializable]
public sealed class JoinException : MeshException
{
    internal JoinException(string message, string code) : base(message, code) { }

#if !NET
    private JoinException(SerializationInfo info, StreamingContext context) : base(info, context) { }
#endif
}

/// <summary>A message was not published, or its receipt cannot be given.</summary>
[Serializable]
public sealed class PublishException : MeshException
{
    internal PublishException(string message, string code) : base(message, code) { }

#if !NET
    private PublishException(SerializationInfo info, StreamingContext context) : base(info, context) { }
#endif
}

/// <summary>A request got no reply, or its handler failed.</summary>
public sealed class RequestException : MeshException
{
    internal RequestException(string message, string code, bool mayHaveArrived) : base(message, code) =>
        MayHaveArrived = mayHaveArrived;

    /// <summary>Whether a handler may have run, so that a retry could repeat its effect.</summary>
    public bool MayHaveArrived { get; }
}

/// <summary>No other member has a name or an id, or several have.</summary>
public sealed class MemberException : MeshException
{
    internal MemberException(string message, string code) : base(message, code) { }
}

/// <summary>A member did not confirm a direct message.</summary>
public sealed class DirectException : MeshException
{
    internal DirectException(string message, string code) : base(message, code) { }
}

/// <summary>A file or a folder cannot be sent, or files cannot be received.</summary>
public sealed class FileException : MeshException
{
    internal FileException(string message, string code) : base(message, code) { }
}

/// <summary>A worker of a consumer group could not start, or could not save its results.</summary>
public sealed class GroupException : MeshException
{
    internal GroupException(string message, string code) : base(message, code) { }
}

/// <summary>The node has left with messages that no other member is known to have.</summary>
public sealed class LeaveException : MeshException
{
    internal LeaveException(string message, long uncommitted, bool isStored) : base(message, "uncommitted")
    {
        Uncommitted = uncommitted;
        IsStored = isStored;
    }

    /// <summary>The number of those messages.</summary>
    public long Uncommitted { get; }

    /// <summary>Whether the node's store or outbox has them, so that its next run sends them.</summary>
    public bool IsStored { get; }
}
