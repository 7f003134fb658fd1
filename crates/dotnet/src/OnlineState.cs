namespace PeerChannel;

/// <summary>Whether a node has a neighbor. One task sets it, and any may wait for it.</summary>
internal sealed class OnlineState
{
    /// <summary>How long other members may still admit the node after one has refused it.</summary>
    private static readonly TimeSpan RefusalGrace = TimeSpan.FromSeconds(2);

    private volatile Period current = new();

    public bool IsOnline => current.Ended.Task is { IsCompleted: true, Result: true };

    public void Set(bool isOnline)
    {
        if (isOnline)
        {
            current.Ended.TrySetResult(true);
        }
        else if (IsOnline)
        {
            current = new Period();
        }
    }

    /// <summary>Notes that a member has refused the node's credential, which fails the current or next wait unless another admits it.</summary>
    public void Refuse(MeshEventArgs refusal)
    {
        Period period = current;
        _ = Task.Delay(RefusalGrace).ContinueWith(_ => period.Refusal.TrySetResult(refusal), TaskScheduler.Default);
    }

    public void Close()
    {
        Set(false);
        current.Ended.TrySetResult(false);
    }

    public async Task WaitAsync(CancellationToken cancellationToken)
    {
        Period period = current;
        TaskCompletionSource<MeshEventArgs> refusal = period.Refusal;
        var cancelled = new TaskCompletionSource<bool>(TaskCreationOptions.RunContinuationsAsynchronously);
        using (cancellationToken.Register(() => cancelled.TrySetCanceled(cancellationToken)))
        {
            Task first = await Task.WhenAny(period.Ended.Task, refusal.Task, cancelled.Task).ConfigureAwait(false);
            await first.ConfigureAwait(false);
        }
        if (!period.Ended.Task.IsCompleted)
        {
            period.Forget(refusal);
            throw new JoinException(refusal.Task.Result.Description, refusal.Task.Result.Reason!);
        }
        if (!period.Ended.Task.Result)
        {
            throw new MeshClosedException("this node has left the mesh");
        }
    }

    /// <summary>One time without a neighbor.</summary>
    private sealed class Period
    {
        private TaskCompletionSource<MeshEventArgs> refusal = new(TaskCreationOptions.RunContinuationsAsynchronously);

        /// <summary>Completes with true when the node is online, and with false when it has left.</summary>
        public TaskCompletionSource<bool> Ended { get; } = new(TaskCreationOptions.RunContinuationsAsynchronously);

        public TaskCompletionSource<MeshEventArgs> Refusal => Volatile.Read(ref refusal);

        /// <summary>Lets later waits go on, since the member that refused may be the one with the wrong credential.</summary>
        public void Forget(TaskCompletionSource<MeshEventArgs> reported) =>
            Interlocked.CompareExchange(ref refusal, new(TaskCreationOptions.RunContinuationsAsynchronously), reported);
    }
}
