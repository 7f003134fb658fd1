using System.Text;
using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>An item of a subscription: a <see cref="MeshMessage"/>, a <see cref="DirectMessage"/> or a <see cref="Report"/>.</summary>
public abstract class Incoming
{
    private protected Incoming() { }
}

/// <summary>A published message.</summary>
public sealed class MeshMessage : Incoming
{
    private static readonly long LatestMs = DateTimeOffset.MaxValue.ToUnixTimeMilliseconds();

    internal MeshMessage() { }

    /// <summary>The channel in which it was published.</summary>
    public string Channel { get; internal set; } = "";

    /// <summary>The publisher's node id.</summary>
    public string Sender { get; internal set; } = "";

    /// <summary>The publisher's name. It need not be unique, and is empty while it is not known here.</summary>
    public string SenderName { get; internal set; } = "";

    /// <summary>The publisher's epoch, which is higher for each of its joins.</summary>
    public long Epoch { get; internal set; }

    /// <summary>Its number among the messages of that publisher, epoch and channel.</summary>
    public long Sequence { get; internal set; }

    /// <summary>The time of publishing, by the publisher's clock.</summary>
    public DateTimeOffset Published => DateTimeOffset.FromUnixTimeMilliseconds(PublishedMs < 0 ? LatestMs : Math.Min(PublishedMs, LatestMs));

    /// <summary>The key as text, which is empty if it has none.</summary>
    public string Key => Encoding.UTF8.GetString(KeyBytes);

    /// <summary>The key, for a publisher whose keys are not UTF-8.</summary>
    public byte[] KeyBytes { get; internal set; } = [];

    /// <summary>The body. An empty one with a key deletes that key's latest value.</summary>
    public byte[] Payload { get; internal set; } = [];

    /// <summary>The body as text. Invalid UTF-8 is replaced.</summary>
    public string Text => Encoding.UTF8.GetString(Payload);

    /// <summary>The id, if it has one.</summary>
    public string? Id { get; internal set; }

    /// <summary>The headers. A name may occur more than once.</summary>
    public IReadOnlyList<KeyValuePair<string, string>> Headers { get; internal set; } = [];

    /// <summary>Whether this node published it.</summary>
    public bool IsOwn { get; internal set; }

    /// <summary>Whether it is older than the subscription.</summary>
    public bool IsHistory { get; internal set; }

    /// <summary>The links that a hop-limited message could still travel.</summary>
    public int? HopsLeft { get; internal set; }

    internal long PublishedMs { get; set; }

    /// <inheritdoc/>
    public override string ToString() => $"{SenderName}: {Text}";
}

/// <summary>Tells that messages were lost, or of a problem in a consumer group.</summary>
public sealed class Report : Incoming
{
    internal Report(JsonObject json)
    {
        Type = json.Text("type");
        Description = json.Text("description");
        Channel = json.OptionalText("channel");
        Sender = json.OptionalText("sender");
        Reason = json.OptionalText("reason");
        Count = Type switch
        {
            "gap" => json.Integer("last") - json.Integer("first") + 1,
            "lagged" => json.Integer("count"),
            _ => null,
        };
    }

    /// <summary>
    /// <c>gap</c> if no member could supply some messages, <c>lagged</c> if the subscription's queue overflowed, or
    /// <c>incomplete</c> if history may be missing. A consumer group also reports <c>dead_letter</c> and <c>warning</c>.
    /// </summary>
    public string Type { get; }

    /// <summary>A line for people.</summary>
    public string Description { get; }

    /// <summary>The channel, if it is known.</summary>
    public string? Channel { get; }

    /// <summary>The node id of the publisher whose messages a gap lacks.</summary>
    public string? Sender { get; }

    /// <summary>The code of the cause, if it has one.</summary>
    public string? Reason { get; }

    /// <summary>The number of lost messages, if it is known.</summary>
    public long? Count { get; }

    /// <inheritdoc/>
    public override string ToString() => Description;
}
