// One side of a benchmark run: Bench subscribe|publish MESSAGES ADDRESS.
// It does what crates/python/bench/peers.py does, and compare.py beside it starts both.
using System.Buffers.Binary;
using System.Diagnostics;
using System.Globalization;
using PeerChannel;

int count = int.Parse(args[1], CultureInfo.InvariantCulture);

// A prime, so that no lost batch goes unnoticed in the cycle.
byte[][] payloads = [.. Enumerable.Range(0, 4099).Select(Payload)];

bool isSubscriber = args[0] == "subscribe";
var options = new MeshOptions
{
    Password = "violet anchor tundra pickle orbit lamp",
    Listen = "127.0.0.1:0",
    Resolvers = { isSubscriber ? "none" : $"static:{args[2]}" },
};
Mesh mesh = await Mesh.JoinAsync("bench", options);
MeshChannel channel = mesh.Channel("bench");

if (isSubscriber)
{
    Subscription inbox = await channel.SubscribeAsync(new SubscribeOptions { Lossless = true });
    Console.WriteLine(mesh.LocalAddress);
    int received = 0;
    await foreach (Incoming item in inbox)
    {
        if (item is not MeshMessage message || !message.Payload.SequenceEqual(payloads[received % payloads.Length]))
        {
            Console.WriteLine("a message was lost or reordered");
            return;
        }
        if (++received == count)
        {
            PrintTime();
        }
    }
}
else
{
    await mesh.WaitMembersAsync();
    PrintTime();
    for (int sent = 0; sent < count; sent++)
    {
        await channel.PublishAsync(payloads[sent % payloads.Length]);
    }
    await Task.Delay(Timeout.Infinite);
}

static byte[] Payload(int number)
{
    byte[] payload = new byte[256];
    BinaryPrimitives.WriteInt32BigEndian(payload.AsSpan(252), number);
    return payload;
}

// The monotonic clock is the same for all processes.
static void PrintTime() =>
    Console.WriteLine(((double)Stopwatch.GetTimestamp() / Stopwatch.Frequency).ToString(CultureInfo.InvariantCulture));
