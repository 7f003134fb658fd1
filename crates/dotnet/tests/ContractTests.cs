using System.Diagnostics;
using System.Runtime.Serialization;
using System.ServiceModel;
using System.Text.RegularExpressions;
using PeerChannel;
using PeerChannel.ServiceModel;

namespace Tests;

[ServiceContract(Namespace = "urn:test")]
internal interface ICanvas
{
    [OperationContract(IsOneWay = true)]
    void Draw(Shape? shape, int layer);
}

[ServiceContract(Namespace = "urn:test")]
[ServiceKnownType(typeof(Circle))]
internal interface IBoard : ICanvas
{
    [OperationContract(IsOneWay = true)]
    Task PingAsync(Ping ping);
}

[ServiceContract]
public interface ITwoWay
{
    [OperationContract]
    int Ask();
}

[DataContract(Namespace = "urn:test")]
public class Shape
{
    [DataMember]
    public Shape? Inner { get; set; }
}

[DataContract(Namespace = "urn:test")]
public sealed class Circle : Shape;

[DataContract(Namespace = "urn:test")]
public sealed class Undeclared : Shape;

[MessageContract]
public sealed class Ping
{
    [PeerHopCount]
    public int Hops { get; set; }

    [MessageBodyMember]
    public string? Text { get; set; }

    [MessageBodyMember]
    public List<Shape>? Shapes { get; set; }
}

internal static class ContractTests
{
    private const string Address = "net.p2p://Test/board";

    public static async Task CallsReachEveryInstanceWithKnownTypesAndHopCounts(Scene scene)
    {
        await scene.JoinAsync("seed");
        var ann = new Board();
        var bob = new Board();
        IBoard sender = await OpenAsync(scene, ann, "ann");
        await OpenAsync(scene, bob, "bob");
        sender.Draw(new Circle(), 2);
        Check.Equal(await ann.Calls.NextAsync(), "Circle 2");
        Check.Equal(await bob.Calls.NextAsync(), "Circle 2");
        await sender.PingAsync(new Ping { Hops = 0, Text = "all" });
        Check.Equal(await bob.Calls.NextAsync(), "all 0");
        await sender.PingAsync(new Ping { Hops = 3, Text = "near" });
        Check.That(await bob.Calls.NextAsync() is "near 2" or "near 1", "the hop count has decreased");
        await Check.ThrowsAsync<SerializationException>(() => Task.Run(() => sender.Draw(new Undeclared(), 0)));
        List<Shape> tooMany = [.. Enumerable.Range(0, 70_000).Select(_ => new Shape())];
        await Check.ThrowsAsync<SerializationException>(() => sender.PingAsync(new Ping { Shapes = tooMany }));
        await Check.ThrowsAsync<PublishException>(() => sender.PingAsync(new Ping { Text = new string('x', 2 << 20) }));
    }

    public static async Task InvalidMessagesAndExceptionsAreReportedAndSkipped(Scene scene)
    {
        MeshChannel raw = (await scene.JoinAsync("raw")).Channel("board");
        var board = new Board();
        var errors = new Inbox<Exception>();
        await OpenAsync(scene, board, "ann", errors);
        static string Draw(string content) => $"<Draw xmlns='urn:test' xmlns:i='http://www.w3.org/2001/XMLSchema-instance'>{content}</Draw>";
        static string Repeat(string text) => string.Concat(Enumerable.Repeat(text, 20_000));
        string[] invalid =
        [
            "not XML",
            "<Erase xmlns='urn:test'/>",
            "<!DOCTYPE Draw [<!ENTITY e 'x'>]>" + Draw(""),
            Draw("<layer>many</layer>"),
            Draw("<shape i:type='Undeclared'/>"),
            Draw($"<shape>{Repeat("<Inner>")}{Repeat("</Inner>")}</shape>"),
        ];
        foreach (string xml in invalid)
        {
            await raw.PublishAsync(xml);
            Check.That(await errors.NextAsync() is InvalidDataException, "the message is dropped");
        }
        await raw.PublishAsync(Draw("<layer>-1</layer>"));
        Check.That(await errors.NextAsync() is ArgumentOutOfRangeException, "the instance's exception is reported");
        await raw.PublishAsync(Draw("<newer>1</newer><shape i:type='Circle'/>"));
        Check.Equal(await board.Calls.NextAsync(), "Circle 0");
    }

    public static async Task CallbacksAndEventsUseTheContextThatOpenedTheChannel(Scene scene)
    {
        Mesh seed = await scene.JoinAsync("seed");
        var board = new Board();
        var context = new QueueContext();
        PeerChannelFactory<IBoard> factory = scene.Own(new PeerChannelFactory<IBoard>(board, Address, scene.Options("ann")));
        factory.Error += (_, error) => board.Calls.Add(((MeshException)error.GetException()).Code);
        IBoard proxy = factory.CreateChannel();
        var channel = (IClientChannel)proxy;
        IOnlineStatus status = channel.GetProperty<IOnlineStatus>();
        status.Online += (_, _) => board.Calls.Add("online");
        status.Offline += (_, _) => board.Calls.Add("offline");
        channel.Closing += (_, _) => channel.Close();
        channel.Closed += (_, _) => board.Calls.Add("closed");
        SynchronizationContext.SetSynchronizationContext(context);
        channel.Open();
        SynchronizationContext.SetSynchronizationContext(null);
        async Task ExpectAsync(string call)
        {
            (await context.Posted.NextAsync())();
            Check.Equal(await board.Calls.NextAsync(), call);
        }
        await ExpectAsync("online");
        proxy.Draw(null, 1);
        await ExpectAsync(" 1");
        seed.Dispose();
        await ExpectAsync("offline");
        proxy.Draw(null, 2);
        await ExpectAsync(" 2");
        channel.Close();
        Check.Equal(await board.Calls.NextAsync(), "nobody");
        Check.Equal(await board.Calls.NextAsync(), "closed");
        await Check.ThrowsAsync<ObjectDisposedException>(() => Task.Run(() => proxy.Draw(null, 1)));
    }

    public static async Task SenderThatClosesAtOnceReachesAMemberOrReportsThatThereWasNone(Scene scene)
    {
        Mesh seed = await scene.JoinAsync("seed");
        using Subscription inbox = await seed.Channel("board").SubscribeAsync();
        var errors = new List<Exception>();
        void Send(string address)
        {
            using var factory = new PeerChannelFactory<IBoard>(address, scene.Options("ann"));
            factory.Error += (_, error) => errors.Add(error.GetException());
            factory.CreateChannel().Draw(null, 7);
        }
        // On a stalled machine, the search may end before it finds the member. The loss must then be reported.
        Send(Address);
        Check.That(errors.Count == 1 || await inbox.ReadAsync() is MeshMessage { Text.Length: > 0 }, "the call arrives");
        errors.Clear();
        Send("net.p2p://other/board");
        Check.That(errors.Single() is MeshException { Code: "nobody" }, "the loss is reported");
    }

    public static async Task LastReceiverClosesWithoutAReport(Scene scene)
    {
        Mesh seed = await scene.JoinAsync("seed");
        var board = new Board();
        var errors = new List<Exception>();
        PeerChannelFactory<IBoard> factory = scene.Own(new PeerChannelFactory<IBoard>(board, Address, scene.Options("ann")));
        factory.Error += (_, error) => errors.Add(error.GetException());
        await ((IClientChannel)factory.OpenChannel()).GetProperty<Mesh>().WaitMembersAsync();
        await seed.Channel("board").PublishAsync("<Draw xmlns='urn:test'/>");
        Check.Equal(await board.Calls.NextAsync(), " 0");
        seed.Dispose();
        factory.Close();
        Check.Equal(errors.Count, 0);
    }

    public static async Task CallOnADeadLinkIsReportedWhenTheChannelCloses(Scene scene)
    {
        const string Arguments = "node test --open --json --listen 127.0.0.1:0 --resolver none";
        string command = Environment.GetEnvironmentVariable("NATIVE_MEMBER")!;
        using Process member = Process.Start(new ProcessStartInfo(command, Arguments) { UseShellExecute = false, RedirectStandardOutput = true })!;
        var errors = new List<Exception>();
        IBoard proxy;
        try
        {
            MeshOptions options = scene.Options("ann");
            options.Resolvers[0] = "static:" + Regex.Match((await member.StandardOutput.ReadLineAsync())!, @"127\.0\.0\.1:\d+").Value;
            PeerChannelFactory<IBoard> factory = scene.Own(new PeerChannelFactory<IBoard>(Address, options));
            factory.Error += (_, error) => errors.Add(error.GetException());
            proxy = factory.OpenChannel();
            await Check.EventuallyAsync(() => ((IClientChannel)proxy).GetProperty<IOnlineStatus>().IsOnline);
        }
        finally
        {
            member.Kill();
        }
        var channel = (IClientChannel)proxy;
        do
        {
            proxy.Draw(null, 1);
            await Task.Delay(TimeSpan.FromSeconds(1));
        }
        while (channel.GetProperty<IOnlineStatus>().IsOnline);
        channel.Close();
        Check.That(errors.Single() is MeshException { Code: "nobody" }, "the loss is reported");
    }

    public static async Task InstanceThatFallsBehindLosesNoCalls(Scene scene)
    {
        await scene.JoinAsync("seed");
        var resumed = new TaskCompletionSource<bool>(TaskCreationOptions.RunContinuationsAsynchronously);
        var board = new Board { PingEnd = resumed.Task };
        await OpenAsync(scene, board, "ann");
        IBoard sender = scene.Own(new PeerChannelFactory<IBoard>(Address, scene.Options("ann"))).OpenChannel();
        // Together they exceed a subscription's queue.
        const int Count = 40;
        Task sent = Task.WhenAll([.. Enumerable.Range(0, Count).Select(number => sender.PingAsync(new Ping { Text = $"{number} ".PadRight(500_000) }))]);
        await Task.WhenAny(sent, Task.Delay(TimeSpan.FromSeconds(5)));
        resumed.SetResult(true);
        for (int number = 0; number < Count; number++)
        {
            Check.Equal((await board.Calls.NextAsync()).Split([' '], 2)[0], $"{number}");
        }
        await sent;
    }

    public static async Task ChannelFaultsWhenItsNodeLeaves(Scene scene)
    {
        await scene.JoinAsync("seed");
        var errors = new Inbox<Exception>();
        IBoard proxy = await OpenAsync(scene, new Board(), "ann", errors);
        ((IClientChannel)proxy).GetProperty<Mesh>().Dispose();
        Check.That(await errors.NextAsync() is MeshClosedException, "the fault is reported");
        var board = new Board();
        (await OpenAsync(scene, board, "ann")).Draw(null, 1);
        Check.Equal(await board.Calls.NextAsync(), " 1");
    }

    public static async Task LoneSenderSharesItsNodeAndNeverFillsABuffer(Scene scene)
    {
        var board = new Board();
        IBoard receiver = scene.Own(new PeerChannelFactory<IBoard>(board, Address, scene.Options("ann"))).OpenChannel();
        IBoard sender = scene.Own(new PeerChannelFactory<IBoard>(Address, scene.Options("ann"))).OpenChannel();
        Check.Equal(((IClientChannel)sender).GetProperty<Mesh>(), ((IClientChannel)receiver).GetProperty<Mesh>());
        string large = new('x', 500_000);
        for (int count = 0; count < 12; count++)
        {
            await sender.PingAsync(new Ping { Hops = int.MaxValue, Text = large });
            Check.That((await board.Calls.NextAsync()).StartsWith(large, StringComparison.Ordinal), "the call arrives");
        }
        await sender.PingAsync(new Ping { Hops = 1, Text = "alone" });
        Check.That((await board.Calls.NextAsync()).StartsWith("alone", StringComparison.Ordinal), "the call arrives");
    }

    public static async Task UnusableContractsAreRejectedWithTheirCause(Scene scene)
    {
        MeshOptions options = scene.Options("ann");
        Task<ArgumentException> ExpectAsync(Func<object> create, string text) => Check.ThrowsAsync<ArgumentException>(() => Task.Run(create), text);
        await ExpectAsync(() => new PeerChannelFactory<ITwoWay>(Address, options), "ITwoWay.Ask is not one-way");
        await ExpectAsync(() => new PeerChannelFactory<IDisposable>(Address, options), "[ServiceContract]");
        await ExpectAsync(() => new PeerChannelFactory<IBoard>(new object(), Address, options), "implements neither");
        await ExpectAsync(() => new PeerChannelFactory<IBoard>("net.tcp://host/board", options), "net.p2p://MESH/CHANNEL");
    }

    private static async Task<IBoard> OpenAsync(Scene scene, Board board, string name, Inbox<Exception>? errors = null)
    {
        PeerChannelFactory<IBoard> factory = scene.Own(new PeerChannelFactory<IBoard>(board, Address, scene.Options(name)));
        factory.Error += (_, error) => errors?.Add(error.GetException());
        IBoard proxy = factory.OpenChannel();
        await ((IClientChannel)proxy).GetProperty<Mesh>().WaitMembersAsync();
        return proxy;
    }

    private sealed class Board : IBoard
    {
        public Inbox<string> Calls { get; } = new();

        public Task PingEnd { get; set; } = Task.CompletedTask;

        public void Draw(Shape? shape, int layer) =>
            Calls.Add(layer < 0 ? throw new ArgumentOutOfRangeException(nameof(layer)) : $"{shape?.GetType().Name} {layer}");

        public Task PingAsync(Ping ping)
        {
            Calls.Add($"{ping.Text} {ping.Hops}");
            return PingEnd;
        }
    }

    private sealed class QueueContext : SynchronizationContext
    {
        public Inbox<Action> Posted { get; } = new();

        public override void Post(SendOrPostCallback d, object? state) => Posted.Add(() => d(state));
    }
}
