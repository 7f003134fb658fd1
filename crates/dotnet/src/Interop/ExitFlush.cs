namespace PeerChannel.Interop;

/// <summary>Lets a node that the program has not closed send its last messages, or reports that they may be lost.</summary>
/// <remarks>The library does the same only on Unix, and only after the runtime has stopped calling the log's handler.</remarks>
internal sealed class ExitFlush(Node node)
{
    private volatile bool hasWarned;

    /// <summary>How long it waits if the node has a neighbor. The default is the library's.</summary>
    public TimeSpan Limit { get; set; } = TimeSpan.FromSeconds(10);

    /// <summary>Whether the node keeps its unsent messages for the next run.</summary>
    public bool HasOutbox { get; set; }

    /// <summary>Tells of a loss that a flush does not count.</summary>
    public Func<bool> IsLossKnown { get; set; } = () => false;

    public async Task RunAsync()
    {
        if (hasWarned)
        {
            return;
        }
        if ((await MayLoseMessagesAsync().ConfigureAwait(false) && !HasOutbox) || IsLossKnown())
        {
            hasWarned = true;
            MeshLog.WarnAtExit("the process exits, and its last messages may not have reached another member");
        }
    }

    private async Task<bool> MayLoseMessagesAsync()
    {
        try
        {
            Reply reply = await node.RunAsync("flushAtExit", Limit, null, CancellationToken.None).ConfigureAwait(false);
            return reply.Value is true;
        }
        catch (MeshClosedException)
        {
            // Closing has reported any loss.
            return false;
        }
    }
}
