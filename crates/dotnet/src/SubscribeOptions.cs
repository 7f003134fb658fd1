using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>The options of a subscription.</summary>
public sealed class SubscribeOptions
{
    /// <summary>The earlier messages with which it begins. The default is none.</summary>
    public History? History { get; set; }

    /// <summary>A saved <see cref="Subscription.Cursor"/>, after which it continues instead.</summary>
    public string? Cursor { get; set; }

    /// <summary>Maintains <see cref="Subscription.Cursor"/>. A subscription that was given a cursor always does.</summary>
    public bool TrackCursor { get; set; }

    /// <summary>Slows the publishers down when its queue is full, instead of dropping messages and reporting that.</summary>
    public bool Lossless { get; set; }

    /// <summary>Also delivers this node's own messages, as <see cref="MeshOptions.Echo"/> does for all subscriptions.</summary>
    public bool Echo { get; set; }

    internal JsonObject ToJson(JsonObject selection)
    {
        bool tracksCursor = TrackCursor || Cursor is not null;
        // Only a subscription with history has a cursor.
        selection["start"] = (History ?? (tracksCursor ? History.Last(0) : null))?.Json;
        selection["from"] = Cursor;
        selection["tracksCursor"] = tracksCursor;
        selection["lossless"] = Lossless;
        selection["echo"] = Echo;
        return selection;
    }
}

/// <summary>Selects the earlier messages with which a subscription begins.</summary>
public sealed class History
{
    private History(object json) => Json = json;

    /// <summary>All messages that members retain or archive.</summary>
    public static History All { get; } = new("all");

    /// <summary>The latest value of each key.</summary>
    public static History Latest { get; } = new("latest");

    internal object Json { get; }

    /// <summary>The last messages, up to this number.</summary>
    public static History Last(int count) => new(new JsonObject { ["last"] = count });

    /// <summary>The messages that are no older than this.</summary>
    public static History Since(TimeSpan age) => new(new JsonObject { ["age"] = age });

    /// <summary>The messages that were published from this time on.</summary>
    public static History Since(DateTimeOffset time) =>
        new(new JsonObject { ["time"] = Math.Max(time.ToUnixTimeMilliseconds(), 0) });
}
