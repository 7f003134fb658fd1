namespace PeerChannel.ServiceModel;

/// <summary>Tells an instance who has made the call that it is handling.</summary>
public static class PeerCall
{
    private static readonly AsyncLocal<(MeshMessage? Message, bool IsNameVerified)> Call = new();

    /// <summary>The call's message, or null outside an operation. Its <see cref="MeshMessage.Sender"/> is verified, unless <c>origin_auth</c> is off.</summary>
    public static MeshMessage? Current => Call.Value.Message;

    /// <summary>The caller's name if it comes from a certificate or a member file, and otherwise null.</summary>
    public static string? VerifiedName => Call.Value is ({ SenderName: { Length: > 0 } name }, true) ? name : null;

    /// <summary>Makes a task forget the call within which it was started.</summary>
    internal static void Clear() => Call.Value = default;

    /// <summary>Runs a filter, or the start of an operation. What it awaits keeps the message.</summary>
    internal static T Run<T>(MeshMessage message, bool isNameVerified, Func<T> operation)
    {
        (MeshMessage?, bool) outer = Call.Value;
        Call.Value = (message, isNameVerified);
        try
        {
            return operation();
        }
        finally
        {
            Call.Value = outer;
        }
    }
}
