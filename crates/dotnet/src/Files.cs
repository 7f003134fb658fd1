using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>Sends the files and folders of one channel, and downloads those of others if it has a folder for them.</summary>
public sealed class FileExchange : IDisposable
{
    private readonly Call call;
    private readonly ItemReader downloads;

    internal FileExchange(Call call)
    {
        this.call = call;
        downloads = new ItemReader(call, "nextFile");
    }

    /// <summary>Offers a file or a folder, and waits until its recipients have it.</summary>
    /// <exception cref="FileException">It cannot be read or sent.</exception>
    /// <exception cref="MemberException">No member has the name in <see cref="SendFileOptions.To"/>, or several have.</exception>
    /// <exception cref="TimeoutException">Too few members had it in time.</exception>
    public async Task<SentFile> SendAsync(string path, SendFileOptions? options = null, CancellationToken cancellationToken = default)
    {
        var command = new JsonObject
        {
            ["files"] = call.Id,
            ["path"] = path ?? throw new ArgumentNullException(nameof(path)),
            ["to"] = options?.To,
            ["count"] = options?.Count,
            ["timeout"] = options?.Timeout,
        };
        Reply reply = await call.Node.RunAsync("sendFile", command, null, cancellationToken).ConfigureAwait(false);
        return new SentFile((JsonObject)reply.Value!);
    }

    /// <summary>Waits until a download has finished or failed. Returns null once this is disposed or the node has left.</summary>
    /// <remarks>Only one task at a time may call this. Canceling it loses nothing.</remarks>
    public async Task<ReceivedFile?> ReceiveAsync(CancellationToken cancellationToken = default) =>
        await downloads.ReadAsync(cancellationToken).ConfigureAwait(false) is { } reply ? new ReceivedFile((JsonObject)reply.Value!) : null;

    /// <summary>Ends the transfers.</summary>
    public void Dispose() => downloads.Dispose();
}

/// <summary>The options of a <see cref="FileExchange"/>.</summary>
public sealed class FileExchangeOptions
{
    /// <summary>Where received files are saved. Without it, the exchange only sends.</summary>
    public string? Folder { get; set; }

    /// <summary>The size in bytes of the largest download. The default is 16 GiB.</summary>
    public long? MaxSize { get; set; }

    /// <summary>Lets a received file replace one of the same name.</summary>
    public bool Replace { get; set; }

    internal JsonObject ToJson(string channel) => new() { ["channel"] = channel, ["folder"] = Folder, ["maxSize"] = MaxSize, ["replace"] = Replace };
}

/// <summary>The recipients of one file. The default is any one member.</summary>
public sealed class SendFileOptions
{
    /// <summary>The name or node id of the member that must get it.</summary>
    public string? To { get; set; }

    /// <summary>The number of members that must get it, in place of <see cref="To"/>.</summary>
    public int? Count { get; set; }

    /// <summary>How long to wait for them. The default is no limit.</summary>
    public TimeSpan? Timeout { get; set; }
}

/// <summary>A file or a folder that was sent or offered.</summary>
public abstract class TransferredFile
{
    private protected TransferredFile(JsonObject json)
    {
        Name = json.Text("name");
        Size = json.Integer("size");
        Hash = json.Text("hash");
        IsFolder = json.Flag("isFolder");
    }

    /// <summary>Its name, as the sender gave it.</summary>
    public string Name { get; }

    /// <summary>Its size in bytes.</summary>
    public long Size { get; }

    /// <summary>The hash that identifies its content.</summary>
    public string Hash { get; }

    /// <summary>Whether it is a folder.</summary>
    public bool IsFolder { get; }
}

/// <summary>A file or a folder that its recipients have.</summary>
public sealed class SentFile : TransferredFile
{
    internal SentFile(JsonObject json) : base(json)
    {
        Members = [.. json.Items<string>("members")];
        Skipped = [.. json.Items<string>("skipped")];
    }

    /// <summary>The node ids of the members that have it.</summary>
    public IReadOnlyList<string> Members { get; }

    /// <summary>The paths in a folder that were left out.</summary>
    public IReadOnlyList<string> Skipped { get; }
}

/// <summary>A download that has finished or failed.</summary>
public sealed class ReceivedFile : TransferredFile
{
    internal ReceivedFile(JsonObject json) : base(json)
    {
        Path = json.OptionalText("path");
        Failure = json.OptionalText("reason");
    }

    /// <summary>Where it is saved, or null if the download has failed.</summary>
    public string? Path { get; }

    /// <summary>Why the download has failed, or null if it has not.</summary>
    public string? Failure { get; }
}
