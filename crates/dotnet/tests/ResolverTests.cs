using System.Collections.Concurrent;
using System.Net;
using PeerChannel;
#if !NET
using System.Collections.ObjectModel;
using System.ServiceModel;
using PeerChannel.ServiceModel;
#endif

namespace Tests;

/// <summary>Tests of custom resolvers.</summary>
internal static class ResolverTests
{
    public static async Task CustomResolverFormsAMeshAndLosesTheNodesThatEnd(Scene scene)
    {
        var table = new Table { Lease = TimeSpan.FromSeconds(1) };
        Mesh ann = scene.Own(await Mesh.JoinAsync("test", Options(table)));
        Check.Equal((await table.Registered.NextAsync()).Addresses.Single().ToString(), ann.LocalAddress);
        Check.Equal((await table.Registered.NextAsync()).NodeId, ann.NodeId);
        Mesh bob = scene.Own(await Mesh.JoinAsync("test", Options(table)));
        await bob.WaitOnlineAsync();
        await Check.EventuallyAsync(() => table.Nodes.Count == 2);
        await ann.LeaveAsync(Scene.Deadline);
        await Check.EventuallyAsync(() => !table.Nodes.ContainsKey(ann.NodeId));
        bob.Dispose();
        await Check.EventuallyAsync(() => table.Nodes.IsEmpty);
    }

    public static async Task ExceptionOfAResolverBecomesItsError(Scene scene)
    {
        Mesh ann = scene.Own(await Mesh.JoinAsync("test", Options(new Table { Failure = "the table is locked" })));
        await Check.EventuallyAsync(() => ann.GetStatusAsync().Result.Resolvers.Any(it => it.Error?.Contains("the table is locked") is true));
    }

#if !NET
    public static async Task PeerResolverOfWcfFormsAMesh(Scene scene)
    {
        var resolver = new WcfTable();
        IClientChannel Open(string name)
        {
            MeshOptions options = Options(new PeerResolverAdapter(resolver));
            options.Name = name;
            return (IClientChannel)scene.Own(new PeerChannelFactory<IText>("net.p2p://test/notes", options)).OpenChannel();
        }
        IClientChannel ann = Open("ann");
        IClientChannel twin = Open("ann");
        Check.Equal(twin.GetProperty<Mesh>(), ann.GetProperty<Mesh>());
        IClientChannel bob = Open("bob");
        await bob.GetProperty<Mesh>().WaitOnlineAsync();
        await Check.EventuallyAsync(() => resolver.Nodes.Count == 2);
        bob.Close();
        await Check.EventuallyAsync(() => resolver.Nodes.Count == 1);
    }

    private sealed class WcfTable : PeerResolver
    {
        public ConcurrentDictionary<object, PeerNodeAddress> Nodes { get; } = new();

        public override bool CanShareReferrals => false;

        public override object Register(string meshId, PeerNodeAddress nodeAddress, TimeSpan timeout)
        {
            object id = new();
            Nodes[id] = nodeAddress;
            return id;
        }

        public override ReadOnlyCollection<PeerNodeAddress> Resolve(string meshId, int maxAddresses, TimeSpan timeout) => new([.. Nodes.Values]);

        public override void Update(object registrationId, PeerNodeAddress updatedNodeAddress, TimeSpan timeout) => Nodes[registrationId] = updatedNodeAddress;

        public override void Unregister(object registrationId, TimeSpan timeout) => Nodes.TryRemove(registrationId, out _);
    }
#endif

    private static MeshOptions Options(IMeshResolver resolver) => new() { Open = true, Listen = "127.0.0.1:0", CustomResolvers = { resolver } };

    private sealed class Table : IMeshResolver
    {
        public ConcurrentDictionary<string, NodeRegistration> Nodes { get; } = new();

        public Inbox<NodeRegistration> Registered { get; } = new();

        public TimeSpan? Lease { get; set; }

        public string? Failure { get; set; }

        public Task<IReadOnlyList<IReadOnlyList<IPEndPoint>>> ResolveAsync(string meshKey, int max, CancellationToken cancellationToken) => Failure is null
            ? Task.FromResult<IReadOnlyList<IReadOnlyList<IPEndPoint>>>([.. Nodes.Values.Where(it => it.MeshKey == meshKey).Select(it => it.Addresses)])
            : throw new IOException(Failure);

        public Task<TimeSpan?> RegisterAsync(NodeRegistration registration, CancellationToken cancellationToken)
        {
            Nodes[registration.NodeId] = Failure is null ? registration : throw new IOException(Failure);
            Registered.Add(registration);
            return Task.FromResult(Lease);
        }

        public Task UnregisterAsync(NodeRegistration registration, CancellationToken cancellationToken) =>
            Task.FromResult(Nodes.TryRemove(registration.NodeId, out _));
    }
}
