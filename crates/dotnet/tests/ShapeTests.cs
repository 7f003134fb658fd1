using System.ServiceModel;
using System.Text;
using PeerChannel;
using PeerChannel.ServiceModel;

namespace Tests;

[ServiceContract]
internal interface IText
{
    [OperationContract(IsOneWay = true)]
    void Put(string text);
}

[ServiceContract]
internal interface IMore : IText
{
    [OperationContract(IsOneWay = true)]
    void Upload(Stream body);
}

[ServiceContract]
internal interface IMost : IMore;

[ServiceContract(Name = "IText")]
internal interface IRenamed
{
    [OperationContract(IsOneWay = true)]
    void Put([MessageParameter(Name = "text")] string line);
}

[ServiceContract]
internal interface INumber
{
    [OperationContract(IsOneWay = true)]
    void Put(int number);

    [OperationContract(IsOneWay = true, Action = "http://tempuri.org/IText/Put")]
    void Forward(string text);
}

/// <summary>Tests of which calls reach which contracts, and of the setups that programs for WCF have.</summary>
internal static class ShapeTests
{
    private const string Address = "net.p2p://test/notes";

    public static async Task OperationsAreMatchedByTheirAction(Scene scene)
    {
        var (notes, errors) = (new Notes(), new Inbox<Exception>());
        Open<IText>(scene, notes, Address).Error += (_, error) => errors.Add(error.GetException());
        INumber other = Sender<INumber>(scene, Address);
        other.Put(7);
        Check.That((await errors.NextAsync()).Message.Contains("http://tempuri.org/INumber/Put"), "the report names the action");
        other.Forward("same action");
        Check.Equal(await notes.Calls.NextAsync(), "same action");
    }

    public static async Task RenamedParameterMeetsBothOfItsNames(Scene scene)
    {
        var (plain, renamed) = (new Notes(), new Notes());
        Open<IText>(scene, plain, Address);
        Open<IRenamed>(scene, renamed, Address);
        IRenamed sender = Sender<IRenamed>(scene, Address);
        MeshChannel raw = ((IClientChannel)sender).GetProperty<Mesh>().Channel("notes");
        using Subscription wire = await raw.SubscribeAsync();
        sender.Put("a");
        Sender<IText>(scene, Address).Put("b");
        foreach (Notes notes in new[] { plain, renamed })
        {
            Check.Equal((await notes.Calls.NextAsync(), await notes.Calls.NextAsync()), ("a", "b"));
        }
        // Release 0.4.0 reads and writes the name from the source code.
        Check.That(((MeshMessage)(await wire.ReadAsync())!).Text.Contains(">a</line>"), "the element keeps its name");
        await raw.PublishAsync("<Put xmlns='http://tempuri.org/'><line>c</line></Put>");
        Check.Equal(await renamed.Calls.NextAsync(), "c");
    }

    public static async Task StreamArrivesWithItsContents(Scene scene)
    {
        var notes = new Notes();
        Open<IMore>(scene, notes, Address);
        Sender<IMore>(scene, Address).Upload(new MemoryStream(Encoding.UTF8.GetBytes("tea")));
        Check.Equal(await notes.Calls.NextAsync(), "tea");
    }

    public static async Task ContractsWithoutAPathMeetTheirBasesOnce(Scene scene)
    {
        const string Root = "net.p2p://test";
        Notes[] receivers = [new(), new(), new()];
        Open<IText>(scene, receivers[0], Root);
        Open<IMore>(scene, receivers[1], Root);
        Open<IMost>(scene, receivers[2], Root);
        IText[] senders = [Sender<IMost>(scene, Root), Sender<IMore>(scene, Root), Sender<IText>(scene, Root)];
        for (int round = 0; round < 2 * senders.Length; round++)
        {
            senders[round % senders.Length].Put($"{round}");
            foreach (Notes notes in receivers)
            {
                Check.Equal(await notes.Calls.NextAsync(), $"{round}");
            }
        }
    }

    public static async Task InstanceThatIsHostedForSeveralContractsGetsEachCallOnce(Scene scene)
    {
        const string Root = "net.p2p://test";
        var notes = new Notes();
        Open<IMore>(scene, notes, Root);
        Open<IText>(scene, notes, Root);
        IText[] senders = [Sender<IMost>(scene, Root), Sender<IMore>(scene, Root), Sender<IText>(scene, Root)];
        // All that a host of release 0.4.0 reads for the base contract.
        using Subscription released = await ((IClientChannel)senders[0]).GetProperty<Mesh>().Channel("IText").SubscribeAsync();
        for (int round = 0; round < 4 * senders.Length; round++)
        {
            senders[round % senders.Length].Put($"{round}");
            Check.Equal(await notes.Calls.NextAsync(), $"{round}");
        }
        Check.That(((MeshMessage)(await released.ReadAsync())!).Text.Contains(">2<"), "the base's channel has no copies");
    }

    public static async Task InstanceWithoutEchoGetsOnlyOthersCallsAndKnowsTheirSender(Scene scene)
    {
        Mesh seed = await scene.JoinAsync("seed");
        var notes = new Notes();
        MeshOptions options = scene.Options("ann");
        options.Echo = false;
        IText proxy = scene.Own(new PeerChannelFactory<IText>(notes, Address, options)).CreateChannel();
        var channel = (IClientChannel)proxy;
        await Task.Factory.FromAsync(channel.BeginOpen, channel.EndOpen, null);
        await channel.GetProperty<Mesh>().WaitMembersAsync();
        proxy.Put("own");
        await seed.Channel("notes").PublishAsync("<Put xmlns='http://tempuri.org/'><text>other</text></Put>");
        Check.Equal((await notes.Calls.NextAsync(), notes.LastSender, PeerCall.Current), ("other", seed.NodeId, null));
    }

    public static async Task EndpointIsReadFromTheConfigurationFile(Scene scene)
    {
        var options = new MeshOptions { Resolvers = { "none" } };
        var notes = new Notes();
        scene.Own(new PeerChannelFactory<IText>(notes, "Tests.Notes", options)).OpenChannel();
        IText sender = scene.Own(new PeerChannelFactory<IText>("Notes", options)).OpenChannel();
        sender.Put("configured");
        Check.Equal(await notes.Calls.NextAsync(), "configured");
        Check.That(((IClientChannel)sender).GetProperty<Mesh>().LocalAddress.StartsWith("127.0.0.1:", StringComparison.Ordinal), "it listens there");
        Task Create(string name) => Task.Run(() => new PeerChannelFactory<IText>(name, options).OpenChannel());
        await Check.ThrowsAsync<ArgumentException>(() => Create("notes"), "Notes, Typo, Secured, Bulk, Tests.Notes");
        await Check.ThrowsAsync<ArgumentException>(() => Create("Typo"), "no netPeerTcpBinding named local");
        await Check.ThrowsAsync<JoinException>(() => Create("Secured"), "needs a credential");
    }

    /// <summary>Like the helpers of many programs, these have no constraint on their contract.</summary>
    private static PeerChannelFactory<T> Open<T>(Scene scene, Notes notes, string address)
    {
        PeerChannelFactory<T> factory = scene.Own(new PeerChannelFactory<T>(notes, address, scene.Options("ann")));
        factory.OpenChannel();
        return factory;
    }

    private static T Sender<T>(Scene scene, string address)
    {
        PeerChannelFactory<T> factory = scene.Own(new PeerChannelFactory<T>(address, scene.Options("ann")));
        // It is alone, and says so when it closes.
        factory.Error += (_, _) => { };
        return factory.OpenChannel();
    }

    [ServiceBehavior(InstanceContextMode = InstanceContextMode.Single, ConcurrencyMode = ConcurrencyMode.Multiple)]
    private sealed class Notes : IMost, IRenamed
    {
        public Inbox<string> Calls { get; } = new();

        public string? LastSender { get; private set; }

        void IText.Put(string text) => Add(text);

        void IRenamed.Put(string line) => Add(line);

        public void Upload(Stream body) => Add(new StreamReader(body).ReadToEnd());

        private void Add(string text)
        {
            LastSender = PeerCall.Current?.Sender;
            Calls.Add(text);
        }
    }
}
