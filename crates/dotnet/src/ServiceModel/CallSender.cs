namespace PeerChannel.ServiceModel;

/// <summary>Publishes the calls of one open channel, and knows whether another member has them.</summary>
internal sealed class CallSender(SharedMesh shared)
{
    /// <summary>A larger hop count reaches the whole mesh.</summary>
    private const int HopsMax = 64;

    /// <summary>WCF's default.</summary>
    private static readonly TimeSpan SendTimeout = TimeSpan.FromMinutes(1);

    /// <summary>How long the first query for the members that have a call may take. Each further one may take twice as long.</summary>
    private static readonly TimeSpan FirstQueryLimit = TimeSpan.FromMilliseconds(500);

    /// <summary>The latest reliable call that each channel of the mesh has accepted. Members get the earlier ones first.</summary>
    private readonly Dictionary<string, Task<Sent?>> lastCalls = [];

    public async Task SendAsync(IEnumerable<string> channels, (byte[] Xml, long? Hops) call)
    {
        using var deadline = new CancellationTokenSource(SendTimeout);
        // WCF does not limit a message whose hop count is 0.
        Task SendIn(string channel) => call.Hops is > 0 and <= HopsMax
            ? shared.Mesh.Channel(channel).PublishAsync(call.Xml, new PublishOptions { Hops = (int)call.Hops }, deadline.Token)
            : SendReliable(channel, call.Xml, deadline.Token);
        try
        {
            await Task.WhenAll([.. channels.Select(SendIn)]).ConfigureAwait(false);
        }
        catch (OperationCanceledException)
        {
            throw new TimeoutException("the mesh did not accept the message within a minute");
        }
    }

    /// <summary>Waits until another member has the reliable calls. Returns false if that is in doubt.</summary>
    /// <remarks>It does not judge calls for which there was no member, which <see cref="OnlineStatus"/> counts.</remarks>
    public async Task<bool> FlushAsync(TimeSpan timeout)
    {
        Task<bool[]> confirmed;
        using var stop = new CancellationTokenSource();
        lock (lastCalls)
        {
            confirmed = Task.WhenAll([.. lastCalls.Values.Select(last => ConfirmAsync(last, stop.Token))]);
        }
        await Task.WhenAny(confirmed, Task.Delay(timeout, stop.Token)).ConfigureAwait(false);
        stop.Cancel();
        return confirmed.Status == TaskStatus.RanToCompletion && confirmed.Result.All(it => it);
    }

    private Task<Receipt> SendReliable(string channel, byte[] xml, CancellationToken cancellationToken)
    {
        lock (lastCalls)
        {
            CancellationToken neighborLost = shared.Mesh.IsOnline ? shared.NeighborLost : new CancellationToken(canceled: true);
            Task<Receipt> accepted = shared.Mesh.Channel(channel).PublishWithReceiptAsync(xml, null, cancellationToken);
            lastCalls.TryGetValue(channel, out Task<Sent?>? previous);
            lastCalls[channel] = LatestAsync(previous, accepted, neighborLost);
            return accepted;
        }
    }

    private static async Task<Sent?> LatestAsync(Task<Sent?>? previous, Task<Receipt> accepted, CancellationToken neighborLost)
    {
        Sent? earlier = previous is null ? null : await previous.ConfigureAwait(false);
        await Task.WhenAny(accepted).ConfigureAwait(false);
        if (accepted.Status != TaskStatus.RanToCompletion)
        {
            // Its caller gets the exception.
            return earlier;
        }
        earlier?.Receipt.Dispose();
        return new Sent(accepted.Result, neighborLost);
    }

    private async Task<bool> ConfirmAsync(Task<Sent?> last, CancellationToken cancellationToken)
    {
        if (await last.ConfigureAwait(false) is not { } sent)
        {
            return true;
        }
        try
        {
            Task committed = sent.Receipt.WaitCommittedAsync(cancellationToken);
            bool wasCommitted = committed.IsCompleted;
            // A standalone node commits a message itself while no neighbor is a custodian, so the members are asked.
            if (await AwaitDeliveryAsync(sent, cancellationToken).ConfigureAwait(false))
            {
                return true;
            }
            await committed.ConfigureAwait(false);
            return wasCommitted || await shared.Mesh.AskOnlineAsync().ConfigureAwait(false);
        }
        catch (MeshException)
        {
            return false;
        }
    }

    /// <summary>
    /// Waits until a member has a call. Returns false once that may never happen, because members that join after a call
    /// are not counted.
    /// </summary>
    private static async Task<bool> AwaitDeliveryAsync(Sent sent, CancellationToken cancellationToken)
    {
        using var stop = CancellationTokenSource.CreateLinkedTokenSource(sent.NeighborLost, cancellationToken);
        try
        {
            // A query ends early only when all members have the call, and one of them may have stalled.
            for (TimeSpan limit = FirstQueryLimit; ; limit += limit)
            {
                (int members, int of) = await sent.Receipt.WaitDeliveredAsync(limit, stop.Token).ConfigureAwait(false);
                if (members > 0 || of == 0)
                {
                    return members > 0;
                }
            }
        }
        catch (OperationCanceledException) when (!cancellationToken.IsCancellationRequested)
        {
            return false;
        }
    }

    private sealed class Sent(Receipt receipt, CancellationToken neighborLost)
    {
        public Receipt Receipt => receipt;

        /// <summary>Canceled unless the node had neighbors when it made the call, and still has all of them.</summary>
        public CancellationToken NeighborLost => neighborLost;
    }
}
