using System.Text;
using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>
/// The direct messages to this node, with a <see cref="Report"/> if some were dropped because it was not read.
/// Only one task at a time may read it. Canceling a read loses nothing.
/// </summary>
public sealed class DirectSubscription : IDisposable
#if NET
    , IAsyncEnumerable<Incoming>
#endif
{
    private readonly ItemReader reader;

    internal DirectSubscription(Call call) => reader = new ItemReader(call, "readDirect");

    /// <summary>Waits for a <see cref="DirectMessage"/> or a report. Returns null once this is disposed or the node has left.</summary>
    public async Task<Incoming?> ReadAsync(CancellationToken cancellationToken = default)
    {
        if (await reader.ReadAsync(cancellationToken).ConfigureAwait(false) is not { } reply)
        {
            return null;
        }
        var head = (JsonObject)reply.Value!;
        return head.TryGetValue("report", out object? report) ? new Report((JsonObject)report!) : new DirectMessage(head, reply.Payload);
    }

#if NET
    /// <summary>Returns the items, until this is disposed or the node has left.</summary>
    public async IAsyncEnumerator<Incoming> GetAsyncEnumerator(CancellationToken cancellationToken = default)
    {
        while (await ReadAsync(cancellationToken).ConfigureAwait(false) is { } item)
        {
            yield return item;
        }
    }
#endif

    /// <summary>Ends the subscription, and a read that is waiting.</summary>
    public void Dispose() => reader.Dispose();
}

/// <summary>A message that another member has sent to this node alone.</summary>
public sealed class DirectMessage : Incoming
{
    internal DirectMessage(JsonObject head, byte[] payload)
    {
        Sender = head.Text("sender");
        SenderName = head.Text("senderName");
        Payload = payload;
    }

    /// <summary>The sender's node id.</summary>
    public string Sender { get; }

    /// <summary>The sender's name. It need not be unique, and is empty while it is not known here.</summary>
    public string SenderName { get; }

    /// <summary>The body.</summary>
    public byte[] Payload { get; }

    /// <summary>The body as text. Invalid UTF-8 is replaced.</summary>
    public string Text => Encoding.UTF8.GetString(Payload);

    /// <inheritdoc/>
    public override string ToString() => $"{SenderName}: {Text}";
}
