using System.Net;

namespace PeerChannel.Interop;

/// <summary>Passes a node's queries to a custom resolver, until the node is closed.</summary>
internal static class ResolverQueries
{
    /// <summary>Returns the id by which the join names the resolver.</summary>
    public static async Task<long> StartAsync(Node node, IMeshResolver resolver, CancellationToken cancellationToken)
    {
        (Call queries, _) = await node.CreateAsync("resolver", resolver.ToString() ?? "custom", null, cancellationToken).ConfigureAwait(false);
        _ = Task.Run(() => RunAsync(queries, resolver), CancellationToken.None);
        return queries.Id;
    }

    private static async Task RunAsync(Call queries, IMeshResolver resolver)
    {
        // It is not disposed, because the resolver may still use its token.
        var closed = new CancellationTokenSource();
        try
        {
            while (true)
            {
                (Call call, Reply query) = await queries.Node.CreateAsync("nextQuery", queries.Id, null, CancellationToken.None).ConfigureAwait(false);
                _ = Task.Run(() => AnswerAsync(call, (JsonObject)query.Value!, resolver, closed.Token), CancellationToken.None);
            }
        }
        catch (MeshClosedException)
        {
            closed.Cancel();
        }
    }

    private static async Task AnswerAsync(Call call, JsonObject query, IMeshResolver resolver, CancellationToken cancellationToken)
    {
        Task GiveAsync(JsonObject answer) => call.Node.RunAsync("answerQuery", new object[] { call.Id, answer }, null, CancellationToken.None);
        using (call)
        {
            try
            {
                await GiveAsync(await AskAsync(resolver, query, cancellationToken).ConfigureAwait(false)).ConfigureAwait(false);
            }
            catch (Exception error)
            {
                // This fails only if the node is closed.
                await Task.WhenAny(GiveAsync(new JsonObject { ["error"] = Errors.Reason(error) })).ConfigureAwait(false);
            }
        }
    }

    private static async Task<JsonObject> AskAsync(IMeshResolver resolver, JsonObject query, CancellationToken cancellationToken)
    {
        switch (query.Text("type"))
        {
            case "resolve":
                IReadOnlyList<IReadOnlyList<IPEndPoint>> nodes =
                    await resolver.ResolveAsync(query.Text("mesh"), (int)query.Integer("max"), cancellationToken).ConfigureAwait(false);
                return new JsonObject { ["nodes"] = nodes.Select(addresses => addresses.Select(address => address.ToString())) };
            case "register":
                return new JsonObject { ["lease"] = await resolver.RegisterAsync(new NodeRegistration(query), cancellationToken).ConfigureAwait(false) };
            case "unregister":
                await resolver.UnregisterAsync(new NodeRegistration(query), cancellationToken).ConfigureAwait(false);
                return [];
            default:
                throw new NotSupportedException($"the query {query.Text("type")} is unknown");
        }
    }
}
