using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>A named channel of a mesh. Any thread may use it.</summary>
public sealed class MeshChannel
{
    private readonly Node node;

    /// <summary>The command that publishes without options.</summary>
    private readonly byte[] plainPublish;

    internal MeshChannel(Node node, string name)
    {
        this.node = node;
        Name = name;
        plainPublish = JsonWriter.Command("publish", new PublishOptions().ToJson(name));
    }

    /// <summary>The channel's name.</summary>
    public string Name { get; }

    /// <summary>
    /// Publishes a message. The task completes when this node has accepted it, and waits while members are behind.
    /// Messages keep the order of the calls. One whose call is canceled may or may not be published.
    /// </summary>
    /// <exception cref="PublishException">The message was not published.</exception>
    public Task PublishAsync(byte[] payload, PublishOptions? options = null, CancellationToken cancellationToken = default)
    {
        if (cancellationToken.IsCancellationRequested)
        {
            return Task.FromCanceled(cancellationToken);
        }
        byte[] command = options is null ? plainPublish : JsonWriter.Command("publish", options.ToJson(Name));
        Call call = node.Start(command, payload ?? throw new ArgumentNullException(nameof(payload)));
        if (Shutdown.HasBegun)
        {
            node.ExitFlush.RunAsync().GetAwaiter().GetResult();
        }
        return call.Id == NativeMethods.Ok ? Task.CompletedTask : FinishAsync(call, cancellationToken);
    }

    /// <summary>Publishes a text as UTF-8.</summary>
    public Task PublishAsync(string text, PublishOptions? options = null, CancellationToken cancellationToken = default) =>
        PublishAsync(JsonWriter.Utf8.GetBytes(text), options, cancellationToken);

    /// <summary>Publishes a message, and returns a receipt that tells when other members have it.</summary>
    /// <exception cref="PublishException">The message was not published.</exception>
    public async Task<Receipt> PublishWithReceiptAsync(byte[] payload, PublishOptions? options = null, CancellationToken cancellationToken = default)
    {
        options ??= new PublishOptions();
        if (options.Hops is not null || options.IsVolatile)
        {
            throw new ArgumentException("hop-limited and volatile messages have no receipt", nameof(options));
        }
        _ = payload ?? throw new ArgumentNullException(nameof(payload));
        (Call call, _) = await node.CreateAsync("publish", options.ToJson(Name, hasReceipt: true), payload, cancellationToken).ConfigureAwait(false);
        return new Receipt(call);
    }

    /// <summary>Publishes a text as UTF-8, and returns its receipt.</summary>
    public Task<Receipt> PublishWithReceiptAsync(string text, PublishOptions? options = null, CancellationToken cancellationToken = default) =>
        PublishWithReceiptAsync(JsonWriter.Utf8.GetBytes(text), options, cancellationToken);

    /// <summary>Deletes the latest value of a key, by publishing an empty one.</summary>
    public Task DeleteAsync(string key, CancellationToken cancellationToken = default)
    {
        if (string.IsNullOrEmpty(key))
        {
            throw new ArgumentException("the key must not be empty", nameof(key));
        }
        return PublishAsync([], new PublishOptions { Key = key }, cancellationToken);
    }

    /// <summary>Subscribes to the messages that arrive from now on, and to the history that the options select.</summary>
    public Task<Subscription> SubscribeAsync(SubscribeOptions? options = null, CancellationToken cancellationToken = default) =>
        Subscription.OpenAsync(node, Selection.Channel(Name), options, cancellationToken);

    /// <summary>Sends a request to one member that serves this channel, and returns its reply.</summary>
    /// <exception cref="RequestException">There was no reply, or the handler failed.</exception>
    public async Task<MemberMessage> RequestAsync(byte[] payload, RequestOptions? options = null, CancellationToken cancellationToken = default)
    {
        JsonObject command = (options ?? new RequestOptions()).ToJson(Name);
        _ = payload ?? throw new ArgumentNullException(nameof(payload));
        Reply reply = await node.RunAsync("request", command, payload, cancellationToken).ConfigureAwait(false);
        return new MemberMessage((string)reply.Value!, reply.Payload);
    }

    /// <summary>Sends a text as a request, in UTF-8.</summary>
    public Task<MemberMessage> RequestAsync(string text, RequestOptions? options = null, CancellationToken cancellationToken = default) =>
        RequestAsync(JsonWriter.Utf8.GetBytes(text), options, cancellationToken);

    /// <summary>Answers this channel's requests. The requester gets the message of a handler's exception.</summary>
    /// <param name="handler">Returns the reply to a request.</param>
    /// <param name="concurrency">The number of handlers that may run at once.</param>
    /// <param name="cancellationToken">
    /// Stops the server. The task then completes after the running handlers, whose own token is canceled 10 s later.
    /// </param>
    public Task ServeAsync(Func<MemberMessage, CancellationToken, Task<byte[]>> handler, int concurrency = 1, CancellationToken cancellationToken = default) =>
        Server.RunAsync(node.Start("serve", new object[] { Name, concurrency }), handler, cancellationToken);

    /// <summary>Runs a worker of a consumer group, in which each message goes to one worker.</summary>
    /// <param name="options">The group's name and options.</param>
    /// <param name="handler">Acknowledges a job by completing, and fails it by throwing.</param>
    /// <param name="cancellationToken">
    /// Stops the worker. The task then completes when the running handlers have ended and their results are saved.
    /// </param>
    /// <exception cref="GroupException">The worker could not start, or could not save its results.</exception>
    public Task ConsumeAsync(GroupOptions options, Func<Job, CancellationToken, Task> handler, CancellationToken cancellationToken = default) =>
        Worker.RunAsync(node, options.For(Selection.Channel(Name)), handler, cancellationToken);

    /// <summary>Starts to exchange files and folders in this channel. A node has one exchange for each channel at a time.</summary>
    public async Task<FileExchange> OpenFilesAsync(FileExchangeOptions? options = null, CancellationToken cancellationToken = default) =>
        new((await node.CreateAsync("files", (options ?? new FileExchangeOptions()).ToJson(Name), null, cancellationToken).ConfigureAwait(false)).Call);

    private async Task FinishAsync(Call call, CancellationToken cancellationToken)
    {
        using (call)
        {
            await node.WaitAsync(call, [], cancellationToken).ConfigureAwait(false);
        }
    }
}

/// <summary>The two ways in which a command selects channels.</summary>
internal static class Selection
{
    public static JsonObject Channel(string name) => new() { ["channels"] = name };

    public static JsonObject Pattern(string pattern) => new() { ["channels"] = pattern, ["isPattern"] = true };
}
