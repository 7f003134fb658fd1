namespace PeerChannel.ServiceModel;

/// <summary>Publishes the calls of one open channel, and knows whether another member has them.</summary>
internal sealed class CallSender(SharedMesh shared)
{
    /// <summary>A larger hop count reaches the whole mesh.</summary>
    private const int HopsMax = 64;

    /// <summary>WCF's default.</summary>
    private static readonly TimeSpan SendTimeout = TimeSpan.FromMinutes(1);

    /// <summary>The latest reliable call that each channel of the mesh has accepted. Members get the earlier ones first.</summary>
    private readonly Dictionary<string, Task<Sent?>> lastCalls = [];

    public async Task SendAsync(IEnumerable<string> channels, (byte[] Xml, long? Hops) call)
    {
        using var deadline = new CancellationTokenSource(SendTimeout);
        // WCF does not limit a message whose hop count is 0.
        Task SendIn(string channel) => call.Hops is > 0 and <= HopsMax
            ? SendHopLimitedAsync(channel, call.Xml, (int)call.Hops, deadline.Token)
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
            confirmed = Task.WhenAll([.. lastCalls.Values.Select(last => ConfirmAsync(last, timeout, stop.Token))]);
        }
        await Task.WhenAny(confirmed, Task.Delay(timeout, stop.Token)).ConfigureAwait(false);
        stop.Cancel();
        return confirmed.Status == TaskStatus.RanToCompletion && confirmed.Result.All(it => it);
    }

    /// <summary>Nobody gets such a call later, so it waits until a new node has looked for members.</summary>
    private async Task SendHopLimitedAsync(string channel, byte[] xml, int hops, CancellationToken cancellationToken)
    {
        await shared.FirstSearch.ConfigureAwait(false);
        await shared.Mesh.Channel(channel).PublishAsync(xml, new PublishOptions { Hops = hops }, cancellationToken).ConfigureAwait(false);
    }

    private Task<Receipt> SendReliable(string channel, byte[] xml, CancellationToken cancellationToken)
    {
        lock (lastCalls)
        {
            bool isOnline = shared.Mesh.IsOnline;
            Task<Receipt> accepted = shared.Mesh.Channel(channel).PublishWithReceiptAsync(xml, null, cancellationToken);
            lastCalls.TryGetValue(channel, out Task<Sent?>? previous);
            lastCalls[channel] = LatestAsync(previous, accepted, isOnline);
            return accepted;
        }
    }

    private static async Task<Sent?> LatestAsync(Task<Sent?>? previous, Task<Receipt> accepted, bool wasOnline)
    {
        Sent? earlier = previous is null ? null : await previous.ConfigureAwait(false);
        await Task.WhenAny(accepted).ConfigureAwait(false);
        if (accepted.Status != TaskStatus.RanToCompletion)
        {
            // Its caller gets the exception.
            return earlier;
        }
        earlier?.Receipt.Dispose();
        return new Sent(accepted.Result, wasOnline);
    }

    private async Task<bool> ConfirmAsync(Task<Sent?> last, TimeSpan timeout, CancellationToken cancellationToken)
    {
        if (await last.ConfigureAwait(false) is not { } sent)
        {
            return true;
        }
        try
        {
            return sent.WasOnline
                ? await CommitAsync(sent.Receipt, cancellationToken).ConfigureAwait(false)
                : await DeliverAsync(sent.Receipt, timeout, cancellationToken).ConfigureAwait(false);
        }
        catch (MeshException)
        {
            return false;
        }
    }

    private async Task<bool> CommitAsync(Receipt receipt, CancellationToken cancellationToken)
    {
        Task committed = receipt.WaitCommittedAsync(cancellationToken);
        bool hadToWait = !committed.IsCompleted;
        await committed.ConfigureAwait(false);
        // A standalone node commits its messages itself when it loses its last neighbor.
        return !hadToWait || await shared.Mesh.AskOnlineAsync().ConfigureAwait(false);
    }

    /// <summary>The node has committed such a call itself, so only the members can tell whether they have it.</summary>
    private async Task<bool> DeliverAsync(Receipt receipt, TimeSpan timeout, CancellationToken cancellationToken)
    {
        await shared.FirstSearch.ConfigureAwait(false);
        if (!shared.Mesh.IsOnline)
        {
            return true;
        }
        (int members, _) = await receipt.WaitDeliveredAsync(timeout, cancellationToken).ConfigureAwait(false);
        return members > 0;
    }

    private sealed class Sent(Receipt receipt, bool wasOnline)
    {
        public Receipt Receipt => receipt;

        public bool WasOnline => wasOnline;
    }
}
