namespace PeerChannel.Interop;

/// <summary>Lets a node that the program has not closed send its last messages, or reports that they may be lost.</summary>
/// <remarks>The library does the same only on Unix, and only after the runtime has stopped calling the log's handler.</remarks>
internal sealed class ExitFlush(Node node)
{
    /// <summary>Enough for the library to answer that a node without a neighbor has nothing to send (a guess).</summary>
    private static readonly TimeSpan OfflineLimit = TimeSpan.FromMilliseconds(100);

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
        if ((!await FlushAsync().ConfigureAwait(false) && !HasOutbox) || IsLossKnown())
        {
            hasWarned = true;
            MeshLog.WarnAtExit("the process exits, and its last messages may not have reached another member");
        }
    }

    private async Task<bool> FlushAsync()
    {
        try
        {
            Reply status = await node.RunAsync("status", null, null, CancellationToken.None).ConfigureAwait(false);
            using var deadline = new CancellationTokenSource();
            Task flushed = node.RunAsync("flush", null, null, deadline.Token);
            deadline.CancelAfter(((JsonObject)status.Value!).Flag("online") ? Limit : OfflineLimit);
            await flushed.ConfigureAwait(false);
            return true;
        }
        catch (MeshClosedException)
        {
            // It has not joined, or leaving has reported any loss.
            return true;
        }
        catch (Exception error) when (error is MeshException or OperationCanceledException)
        {
            return false;
        }
    }
}
