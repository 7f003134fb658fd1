namespace PeerChannel.ServiceModel;

/// <summary>Tells an instance who has made the call that it is handling.</summary>
public static class PeerCall
{
    private static readonly AsyncLocal<MeshMessage?> Message = new();

    /// <summary>The call's message, or null outside an operation. Its <see cref="MeshMessage.Sender"/> is verified.</summary>
    public static MeshMessage? Current => Message.Value;

    /// <summary>Runs the start of an operation. What it awaits keeps the message.</summary>
    internal static Task? Run(MeshMessage message, Func<Task?> operation)
    {
        MeshMessage? outer = Message.Value;
        Message.Value = message;
        try
        {
            return operation();
        }
        finally
        {
            Message.Value = outer;
        }
    }
}
