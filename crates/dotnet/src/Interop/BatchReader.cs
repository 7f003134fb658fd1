namespace PeerChannel.Interop;

/// <summary>An item of a subscription, and the cursor after it. Without an item, it ends the history.</summary>
internal readonly struct Entry(Incoming? item, string? cursor)
{
    public Incoming? Item => item;

    public string? Cursor => cursor;
}

/// <summary>Decodes the replies to <c>readMessages</c>.</summary>
internal sealed class BatchReader
{
    private readonly RepeatedString member = new();
    private readonly RepeatedString channel = new();
    private readonly RepeatedString sender = new();
    private readonly RepeatedString senderName = new();

    public void Decode(Reply batch, Queue<Entry> entries)
    {
        var json = new JsonReader(batch.Buffer);
        int position = batch.PayloadStart;
        for (json.Enter(); !json.TryLeave();)
        {
            Incoming? item = null;
            string? cursor = null;
            for (json.Enter(); !json.TryLeave();)
            {
                switch (json.ReadString(member))
                {
                    case "message":
                        item = ReadMessage(json, batch, ref position);
                        break;
                    case "report":
                        item = new Report(json.ReadObject());
                        break;
                    default:
                        cursor = json.ReadString();
                        break;
                }
            }
            entries.Enqueue(new Entry(item, cursor));
        }
    }

    public static IReadOnlyList<KeyValuePair<string, string>> Headers(object? pairs) =>
        [.. ((List<object?>)pairs!).Cast<List<object?>>().Select(pair => new KeyValuePair<string, string>((string)pair[0]!, (string)pair[1]!))];

    private MeshMessage ReadMessage(JsonReader json, Reply batch, ref int position)
    {
        json.Enter();
        var message = new MeshMessage
        {
            Channel = json.ReadString(channel),
            Sender = json.ReadString(sender),
            SenderName = json.ReadString(senderName),
            Epoch = json.ReadInteger(),
            Sequence = json.ReadInteger(),
            PublishedMs = json.ReadInteger(),
        };
        message.KeyBytes = batch.Copy(position, (int)json.ReadInteger());
        position += message.KeyBytes.Length;
        message.Payload = batch.Copy(position, (int)json.ReadInteger());
        position += message.Payload.Length;
        message.Id = json.TryReadNull() ? null : json.ReadString();
        if (!json.TryReadEmptyArray())
        {
            message.Headers = Headers(json.ReadValue());
        }
        message.IsOwn = json.ReadBoolean();
        message.IsHistory = json.ReadBoolean();
        _ = json.ReadBoolean(); // whether it is reliable
        message.HopsLeft = json.TryReadNull() ? null : (int)json.ReadInteger();
        json.TryLeave();
        return message;
    }
}
