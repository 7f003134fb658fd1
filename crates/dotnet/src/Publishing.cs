using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>The options of one message.</summary>
public sealed class PublishOptions
{
    /// <summary>Makes the message the latest value of this key. In a consumer group, its jobs run in order.</summary>
    public string? Key { get; set; }

    /// <summary>An id by which subscribers and consumer groups drop a message that was published twice.</summary>
    public string? Id { get; set; }

    /// <summary>The message's headers.</summary>
    public IDictionary<string, string> Headers { get; } = new Dictionary<string, string>();

    /// <summary>The time before which no consumer group runs the message as a job. Subscribers get it at once.</summary>
    public DateTimeOffset? Due { get; set; }

    /// <summary>Sends the message only this many links far, up to 64. It may then be lost, and has at most 32 KiB.</summary>
    public int? Hops { get; set; }

    /// <summary>Sends a small message that may be lost and is never retained.</summary>
    public bool IsVolatile { get; set; }

    internal JsonObject ToJson(string channel, bool hasReceipt = false) => new()
    {
        ["receipt"] = hasReceipt,
        ["channel"] = channel,
        ["key"] = Key is null ? null : JsonWriter.Utf8.GetBytes(Key),
        ["id"] = Id,
        ["headers"] = Headers.Count == 0 ? null : Headers.Select(header => new[] { header.Key, header.Value }),
        ["due"] = Due is { } due ? Math.Max(due.ToUnixTimeMilliseconds(), 0) : null,
        ["hops"] = Hops,
        ["volatile"] = IsVolatile ? true : null,
    };
}

/// <summary>Tells what has become of a published message.</summary>
public sealed class Receipt : IDisposable
{
    private readonly Call call;

    internal Receipt(Call call) => this.call = call;

    /// <summary>Frees a receipt that was not disposed.</summary>
    ~Receipt() => call.Dispose();

    /// <summary>Waits until a member that stays has the message, so that it survives this process.</summary>
    public Task WaitCommittedAsync(CancellationToken cancellationToken = default) =>
        RunAsync("committed", call.Id, cancellationToken);

    /// <summary>Waits until every member has the message or the timeout passes, and returns how many have it.</summary>
    public async Task<(int Members, int Of)> WaitDeliveredAsync(TimeSpan timeout, CancellationToken cancellationToken = default)
    {
        Reply reply = await RunAsync("delivered", new object[] { call.Id, timeout }, cancellationToken).ConfigureAwait(false);
        var reached = (JsonObject)reply.Value!;
        return ((int)reached.Integer("members"), (int)reached.Integer("of"));
    }

    /// <summary>Waits until this many archives have the message on disk.</summary>
    /// <exception cref="TimeoutException">Fewer had it in time.</exception>
    public Task WaitStoredAsync(int copies, TimeSpan timeout, CancellationToken cancellationToken = default) =>
        RunAsync("stored", new object[] { call.Id, copies, timeout }, cancellationToken);

    /// <summary>Frees the receipt. This has no effect on the message.</summary>
    public void Dispose()
    {
        call.Dispose();
        GC.SuppressFinalize(this);
    }

    private async Task<Reply> RunAsync(string command, object argument, CancellationToken cancellationToken)
    {
        Reply reply = await call.Node.RunAsync(command, argument, null, cancellationToken).ConfigureAwait(false);
        GC.KeepAlive(this);
        return reply;
    }
}
