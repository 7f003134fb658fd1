// The actor of the .NET column in the table of scenarios. xtask/table/actors.py describes its arguments and its orders.

using System.Globalization;
using PeerChannel;

var options = new MeshOptions { Open = true, Resolvers = { args[0] } };
if (args is [_, _, "standalone", _])
{
    options.Standalone = true;
}
else if (args is [_, _, string setting, string value])
{
    options.Settings[setting] = value;
}

Mesh mesh;
try
{
    mesh = await Mesh.JoinAsync("table", options);
}
catch (ArgumentException error)
{
    Console.Error.WriteLine(error.Message);
    return 1;
}
MeshChannel channel = mesh.Channel("c");

while (Console.ReadLine() is string line and not "exit")
{
    try
    {
        Console.WriteLine(await ObeyAsync(line.Split(' ')));
    }
    catch (MeshException error)
    {
        Console.WriteLine(error is LeaveException left ? $"lost {left.Uncommitted}" : $"error {error.Code}");
    }
}
return 0;

async Task<string> ObeyAsync(string[] order)
{
    switch (order)
    {
        case ["online"]:
            await mesh.WaitMembersAsync();
            break;
        case ["publish", string count, string size, string kind]:
            Task[] calls = [.. Enumerable.Range(0, (int)Number(count)).Select(number => channel.PublishAsync(
                $"{number}".PadRight((int)Number(size)),
                kind == "keyed" && number % 2 == 1 ? new PublishOptions { Key = "k" } : null))];
            Console.WriteLine("started");
            await Task.WhenAll(calls);
            break;
        case ["schedule", string due]:
            await channel.PublishAsync("later", new PublishOptions { Due = Time(due) });
            break;
        case ["find", string name, string timeout]:
            return (await mesh.FindMemberAsync(name, TimeSpan.FromMilliseconds(Number(timeout)))).NodeId;
        case ["read", string start, string number, string cursor]:
            return await ReadAsync(start, number, cursor);
        case ["consume"]:
            List<string> words = ["ok"];
            await channel.ConsumeAsync(new GroupOptions("g") { UntilCaughtUp = true, RequireArchive = true }, (job, _) =>
            {
                words.Add(job.Message.Text);
                return Task.CompletedTask;
            });
            return string.Join(' ', words);
        case ["leave"]:
            await mesh.LeaveAsync(TimeSpan.FromMilliseconds(Number(args[1])));
            break;
    }
    return "ok";
}

async Task<string> ReadAsync(string start, string number, string cursor)
{
    History origin = start switch
    {
        "last" => History.Last((int)Number(number)),
        "time" => History.Since(Time(number)),
        _ => History.Latest,
    };
    var from = new SubscribeOptions { History = origin, Cursor = cursor == "-" ? null : cursor, TrackCursor = true };
    using Subscription history = await channel.SubscribeAsync(from);
    IReadOnlyList<Incoming> items = await history.ReadHistoryAsync();
    return string.Join(' ', items.Select(item => item is MeshMessage message ? message.Text : $"{item}").Append(history.Cursor));
}

static long Number(string text) => long.Parse(text, CultureInfo.InvariantCulture);

static DateTimeOffset Time(string millis) => DateTimeOffset.FromUnixTimeMilliseconds(Number(millis));
