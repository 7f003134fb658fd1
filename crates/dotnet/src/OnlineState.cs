namespace PeerChannel;

/// <summary>Whether a node has a neighbor. One task sets it, and any may wait for it.</summary>
internal sealed class OnlineState
{
    /// <summary>Completes with true when the node is online, and with false when it has left.</summary>
    private volatile TaskCompletionSource<bool> signal = NewSignal();

    public bool IsOnline => signal.Task is { IsCompleted: true, Result: true };

    public void Set(bool isOnline)
    {
        if (isOnline)
        {
            signal.TrySetResult(true);
        }
        else if (IsOnline)
        {
            signal = NewSignal();
        }
    }

    public void Close()
    {
        Set(false);
        signal.TrySetResult(false);
    }

    public async Task WaitAsync(CancellationToken cancellationToken)
    {
        TaskCompletionSource<bool> cancelled = NewSignal();
        using (cancellationToken.Register(() => cancelled.TrySetCanceled(cancellationToken)))
        {
            Task<bool> first = await Task.WhenAny(signal.Task, cancelled.Task).ConfigureAwait(false);
            if (!await first.ConfigureAwait(false))
            {
                throw new MeshClosedException("this node has left the mesh");
            }
        }
    }

    private static TaskCompletionSource<bool> NewSignal() => new(TaskCreationOptions.RunContinuationsAsynchronously);
}
