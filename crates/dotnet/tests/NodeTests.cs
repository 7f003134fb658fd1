using System.ServiceModel;
using System.ServiceModel.Channels;
using PeerChannel;
using PeerChannel.ServiceModel;
#if NET
using PeerMessagePropagationFilter = PeerChannel.ServiceModel.PropagationFilter<System.ServiceModel.Channels.Message>;
#else
using PeerNode = PeerChannel.ServiceModel.PeerNode;
using ServiceSecurityContext = PeerChannel.ServiceModel.PeerSecurityContext;
#endif

namespace Tests;

/// <summary>Tests of what a contract's program learns from its node: its state, its filter and the identity of callers.</summary>
internal static class NodeTests
{
    private const string Address = "net.p2p://test/notes";

    public static async Task PeerNodeIsThereBeforeTheChannelOpens(Scene scene)
    {
        Mesh seed = await scene.JoinAsync("seed");
        var channel = (IClientChannel)scene.Own(new PeerChannelFactory<IText>(Address, scene.Options("ann"))).CreateChannel();
        PeerNode node = channel.GetProperty<PeerNode>();
        var events = new Inbox<bool>();
        node.Online += (sender, _) => events.Add(sender == node);
        node.Offline += (_, _) => events.Add(false);
        node.RefreshConnection();
        Check.Equal((node.IsOnline, node.Port, node.MessagePropagationFilter, channel.GetProperty<IOnlineStatus>()), (false, 0, null, node));
        channel.Open();
        Check.Equal(await events.NextAsync(), true);
        node.RefreshConnection();
        Check.Equal((node.IsOnline, $"127.0.0.1:{node.Port}"), (true, channel.GetProperty<Mesh>().LocalAddress));
        seed.Dispose();
        Check.Equal(await events.NextAsync(), false);
    }

#if !NET
    public static async Task AskingForThePeerNodeOfWcfNamesTheAlias(Scene scene)
    {
        PeerChannelFactory<IText> factory = scene.Own(new PeerChannelFactory<IText>(Address, scene.Options("ann")));
        var errors = new Inbox<Exception>();
        factory.Error += (_, error) => errors.Add(error.GetException());
        Check.Equal(((IClientChannel)factory.CreateChannel()).GetProperty<System.ServiceModel.PeerNode>(), null);
        Check.That((await errors.NextAsync()).Message.Contains("using PeerNode ="), "the report names the alias");
    }
#endif

    public static async Task FilterDecidesWhereOwnCallsGo(Scene scene)
    {
        await scene.JoinAsync("seed");
        var (own, other) = (new Notes(), new Notes());
        var filter = new ByText();
        await OpenAsync(scene, own, scene.Options("ann"));
        await OpenAsync(scene, other, scene.Options("bob"));
        // The filter of one channel applies to all instances of its node.
        IText sender = scene.Own(new PeerChannelFactory<IText>(Address, scene.Options("ann"))).CreateChannel();
        ((IClientChannel)sender).GetProperty<PeerNode>().MessagePropagationFilter = filter;
        foreach (string text in new[] { "None", "Local", "Remote", "LocalAndRemote" })
        {
            sender.Put(text);
            Check.Equal(await filter.Seen.NextAsync(), $"Local http://tempuri.org/IText/Put {Address} {text}");
        }
        Check.Equal((await own.Calls.NextAsync(), await own.Calls.NextAsync()), ("Local", "LocalAndRemote"));
        Check.Equal((await other.Calls.NextAsync(), await other.Calls.NextAsync()), ("Remote", "LocalAndRemote"));
        await Check.ThrowsAsync<ArgumentException>(() => Task.Run(() => sender.Put("Nowhere")), "Nowhere");

        ((IClientChannel)sender).GetProperty<PeerNode>().MessagePropagationFilter = null;
        sender.Put("None");
        Check.Equal(await other.Calls.NextAsync(), "None");
    }

    public static async Task FilterDecidesTheDeliveryOfRemoteCallsAndIsToldThatTheyAreForwarded(Scene scene)
    {
        await scene.JoinAsync("seed");
        var notes = new Notes();
        var errors = new Inbox<Exception>();
        ((IClientChannel)await OpenAsync(scene, notes, scene.Options("ann"), errors)).GetProperty<PeerNode>().MessagePropagationFilter = new ByText();
        IText sender = await OpenAsync(scene, new Notes(), scene.Options("bob"));
        foreach (string text in new[] { "Remote", "None", "Local", "Nowhere", "LocalAndRemote" })
        {
            sender.Put(text);
        }
        Check.Equal((await notes.Calls.NextAsync(), await notes.Calls.NextAsync()), ("Local", "LocalAndRemote"));
        Check.That(await errors.NextAsync() is NotSupportedException, "the forwarding is reported");
        Check.That(await errors.NextAsync() is ArgumentException, "that is once, and the filter's exception is reported");
    }

    public static async Task FilterSeesTheArgumentsThatTheInstanceWouldGet(Scene scene)
    {
        Mesh seed = await scene.JoinAsync("seed");
        var notes = new Notes();
        ((IClientChannel)await OpenAsync(scene, notes, scene.Options("ann"))).GetProperty<PeerNode>().MessagePropagationFilter = new ByText();
        string[] bodies = ["<text>Local</text><text>Remote</text>", "<text>Local</text><z part='text'>Remote</z>", "<text>LocalAndRemote</text>"];
        foreach (string body in bodies)
        {
            await seed.Channel("notes").PublishAsync($"<Put xmlns='http://tempuri.org/' action='http://tempuri.org/IText/Put'>{body}</Put>");
        }
        Check.Equal(await notes.Calls.NextAsync(), "LocalAndRemote");
    }

    public static async Task ChannelThatAnOperationOpensDoesNotKeepItsCaller(Scene scene)
    {
        Mesh seed = await scene.JoinAsync("seed");
        var callers = new Inbox<string?>();
        var notes = new Notes();
        notes.OnCall = () =>
        {
            PeerChannelFactory<IText> inner = scene.Own(new PeerChannelFactory<IText>(new Notes(), Address + "/inner", scene.Options("ann")));
            inner.Error += (_, _) => callers.Add(PeerCall.Current?.Sender);
            inner.OpenChannel();
        };
        await OpenAsync(scene, notes, scene.Options("ann"));
        await seed.Channel("notes").PublishAsync("<Put xmlns='http://tempuri.org/'><text>open</text></Put>");
        await notes.Calls.NextAsync();
        await seed.Channel("notes/inner").PublishAsync("no call");
        Check.Equal(await callers.NextAsync(), null);
    }

    public static async Task CallersNameIsVerifiedOnlyWithCertificates(Scene scene)
    {
        string folder = Path.Combine(scene.Folder, "ca");
        Child.RunCommand($"cert ca \"{folder}\"");
        MeshOptions Certified(string name)
        {
            Child.RunCommand($"cert issue \"{folder}\" {name}");
            MeshOptions options = scene.Options(name);
            options.Name = null;
            options.Open = false;
            options.Certificate = new CertificateFiles($"{folder}/ca.pem", $"{folder}/{name}.pem") { Key = $"{folder}/{name}.key" };
            return options;
        }
        var notes = new Notes();
        var receiver = (IClientChannel)scene.Own(new PeerChannelFactory<IText>(notes, Address, Certified("ann"))).OpenChannel();
        MeshOptions bob = Certified("bob");
        bob.Resolvers[0] = $"static:{receiver.GetProperty<Mesh>().LocalAddress}";
        (await OpenAsync(scene, new Notes(), bob)).Put("signed");
        Check.Equal(await notes.Names.NextAsync(), "bob");

        await scene.JoinAsync("seed");
        (await OpenAsync(scene, notes, scene.Options("bob"))).Put("anybody");
        Check.Equal((await notes.Names.NextAsync(), PeerCall.VerifiedName), (null, null));
    }

    private static async Task<IText> OpenAsync(Scene scene, Notes notes, MeshOptions options, Inbox<Exception>? errors = null)
    {
        PeerChannelFactory<IText> factory = scene.Own(new PeerChannelFactory<IText>(notes, Address, options));
        factory.Error += (_, error) => errors?.Add(error.GetException());
        IText proxy = factory.OpenChannel();
        await ((IClientChannel)proxy).GetProperty<Mesh>().WaitMembersAsync();
        return proxy;
    }

    /// <summary>Takes its decision from the call's text.</summary>
    private sealed class ByText : PeerMessagePropagationFilter
    {
        public Inbox<string> Seen { get; } = new();

        public override PeerMessagePropagation ShouldMessagePropagate(Message message, PeerMessageOrigination origination)
        {
            using System.Xml.XmlDictionaryReader body = message.GetReaderAtBodyContents();
            body.ReadStartElement();
            string text = body.ReadElementContentAsString();
            Seen.Add($"{origination} {message.Headers.Action} {message.Headers.To} {text}");
            return (PeerMessagePropagation)Enum.Parse(typeof(PeerMessagePropagation), text);
        }
    }

    private sealed class Notes : IText
    {
        public Inbox<string> Calls { get; } = new();

        public Inbox<string?> Names { get; } = new();

        public Action? OnCall { get; set; }

        public void Put(string text)
        {
            OnCall?.Invoke();
#if !NET
            ServiceSecurityContext context = ServiceSecurityContext.Current!;
            Check.Equal(context.AuthorizationContext.ClaimSets.SingleOrDefault()?.Single().Resource, PeerCall.VerifiedName);
            Check.Equal((context.IsAnonymous, context.PrimaryIdentity.Name), (PeerCall.VerifiedName is null, PeerCall.VerifiedName ?? ""));
#endif
            Names.Add(PeerCall.VerifiedName);
            Calls.Add(text);
        }
    }
}
