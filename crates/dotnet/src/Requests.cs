using System.Text;
using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>The options of one request.</summary>
public sealed class RequestOptions
{
    /// <summary>The name or node id of the member to ask. The default is any member that serves the channel.</summary>
    public string? To { get; set; }

    /// <summary>How long to wait for the reply. The default is 10 s.</summary>
    public TimeSpan? Timeout { get; set; }

    /// <summary>Whether to ask another member if one fails after it may have run the request. The default is true.</summary>
    public bool Failover { get; set; } = true;

    internal JsonObject ToJson(string channel) => new()
    {
        ["channel"] = channel,
        ["to"] = To,
        ["timeout"] = Timeout,
        ["failover"] = Failover,
    };
}

/// <summary>A request or a reply.</summary>
public sealed class MemberMessage
{
    internal MemberMessage(string sender, byte[] payload)
    {
        Sender = sender;
        Payload = payload;
    }

    /// <summary>The node id of the member that sent it.</summary>
    public string Sender { get; }

    /// <summary>The body.</summary>
    public byte[] Payload { get; }

    /// <summary>The body as text. Invalid UTF-8 is replaced.</summary>
    public string Text => Encoding.UTF8.GetString(Payload);
}

/// <summary>Passes a channel's requests to a handler. The library limits how many are accepted at once.</summary>
internal static class Server
{
    /// <summary>How long handlers may run on after their server has stopped: a request's default timeout.</summary>
    private static readonly TimeSpan StopGrace = TimeSpan.FromSeconds(10);

    public static async Task RunAsync(Call server, Func<MemberMessage, CancellationToken, Task<byte[]>> handler, CancellationToken cancellationToken)
    {
        var running = new List<Task>();
        using var overdue = new CancellationTokenSource();
        try
        {
            await server.Node.WaitAsync(server, [], cancellationToken).ConfigureAwait(false);
            using CancellationTokenRegistration stop = cancellationToken.Register(server.Dispose);
            while (!cancellationToken.IsCancellationRequested)
            {
                (Call call, Reply reply) = await AcceptAsync(server).ConfigureAwait(false);
                var request = new MemberMessage(((JsonObject)reply.Value!).Text("sender"), reply.Payload);
                running.RemoveAll(task => task.IsCompleted);
                running.Add(Task.Run(() => AnswerAsync(call, () => handler(request, overdue.Token)), CancellationToken.None));
            }
        }
        catch (Exception error) when (error is OperationCanceledException or MeshClosedException && cancellationToken.IsCancellationRequested)
        {
            // This is how a server ends.
        }
        finally
        {
            server.Dispose();
            overdue.CancelAfter(StopGrace);
            await Task.WhenAll(running).ConfigureAwait(false);
        }
    }

    /// <summary>It ends when the server is released. Canceling it instead would fail a request that has just arrived.</summary>
    private static async Task<(Call Call, Reply Reply)> AcceptAsync(Call server)
    {
        Call accept = server.Node.Start("accept", server.Id);
        try
        {
            return (accept, await server.Node.WaitAsync(accept, [], CancellationToken.None).ConfigureAwait(false));
        }
        catch
        {
            accept.Dispose();
            throw;
        }
    }

    private static async Task AnswerAsync(Call request, Func<Task<byte[]>> handle)
    {
        using (request)
        {
            byte[]? reply = null;
            string? failure = null;
            try
            {
                reply = await handle().ConfigureAwait(false);
            }
            catch (Exception error)
            {
                failure = Errors.Reason(error);
                MeshLog.Warn($"the handler of a request failed: {error}");
            }
            await request.Node.RunAsync("answer", new object?[] { request.Id, failure }, reply, CancellationToken.None).ConfigureAwait(false);
        }
    }
}
