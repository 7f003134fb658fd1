// A web server that caches pages from a shared folder, which stands for a database.
// When one server changes a page, every server drops its copy.
//
//     PEERCHANNEL_PASSWORD=... CacheInvalidation --urls http://127.0.0.1:5001 --folder pages [--resolver RESOLVER]
using System.Collections.Concurrent;
using PeerChannel;

WebApplication app = WebApplication.Create(args);
string folder = Directory.CreateDirectory(app.Configuration["folder"] ?? "pages").FullName;
var cache = new ConcurrentDictionary<string, Lazy<string>>();

var options = new MeshOptions
{
    Password = app.Configuration["PEERCHANNEL_PASSWORD"],
    Resolvers = { app.Configuration["resolver"] ?? "lan" },
    Standalone = true, // a single server works too
};
await using Mesh mesh = await Mesh.JoinAsync("shop", options);
MeshChannel changes = mesh.Channel("changed-pages");
using Subscription changed = await changes.SubscribeAsync();

_ = Task.Run(async () =>
{
    await foreach (Incoming item in changed)
    {
        if (item is MeshMessage message)
        {
            cache.TryRemove(message.Text, out _);
        }
        else
        {
            // Some changes were lost, so any page may be stale.
            cache.Clear();
        }
    }
});

app.MapGet("/pages/{name:alpha}", (string name) =>
{
    string file = Path.Combine(folder, name);
    if (!cache.ContainsKey(name) && !File.Exists(file))
    {
        return Results.NotFound();
    }
    // The entry exists before the file is read, so a change during the read removes it.
    return Results.Text(cache.GetOrAdd(name, _ => new Lazy<string>(() => File.ReadAllText(file))).Value);
});

app.MapPut("/pages/{name:alpha}", async (string name, HttpRequest request) =>
{
    string draft = Path.Combine(folder, Path.GetRandomFileName());
    await using (FileStream file = File.Create(draft))
    {
        await request.Body.CopyToAsync(file);
    }
    File.Move(draft, Path.Combine(folder, name), overwrite: true);
    cache.TryRemove(name, out _);
    await changes.PublishAsync(name);
    return Results.NoContent();
});

await app.RunAsync();
