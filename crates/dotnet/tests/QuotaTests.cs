using System.ServiceModel;
using PeerChannel;
using PeerChannel.ServiceModel;

namespace Tests;

[ServiceContract]
internal interface IBulk
{
    [OperationContract(IsOneWay = true)]
    void Put(byte[] bytes, int[] numbers, Shape? shape);
}

/// <summary>Tests of calls that exceed WCF's default quotas.</summary>
internal static class QuotaTests
{
    public static async Task SettingRaisesTheQuotasOfCalls(Scene scene)
    {
        await scene.JoinAsync("seed");
        await CheckLargeCallsAsync(scene, "net.p2p://test/bulk", options => options.Settings["max_message"] = "8MB");
    }

    public static async Task ConfigurationFileRaisesTheQuotasOfCalls(Scene scene)
    {
        await scene.JoinAsync("seed");
        await CheckLargeCallsAsync(scene, "Bulk", _ => { });
    }

    public static async Task CallThatIsTooLargeNamesTheSetting(Scene scene)
    {
        PeerChannelFactory<IBulk> factory = scene.Own(new PeerChannelFactory<IBulk>("net.p2p://test/bulk", scene.Options("ann")));
        IBulk proxy = factory.OpenChannel();
        await Check.ThrowsAsync<PublishException>(() => Task.Run(() => proxy.Put(new byte[800_000], [], null)), "max_message");
    }

    private static async Task CheckLargeCallsAsync(Scene scene, string address, Action<MeshOptions> configure)
    {
        var bulk = new Bulk();
        async Task<IBulk> OpenAsync(string name, Bulk? instance)
        {
            MeshOptions options = scene.Options(name);
            configure(options);
            PeerChannelFactory<IBulk> factory = scene.Own<PeerChannelFactory<IBulk>>(instance is null ? new(address, options) : new(instance, address, options));
            factory.Error += (_, error) => bulk.Calls.Add(error.GetException().GetType().Name);
            IBulk proxy = factory.OpenChannel();
            await ((IClientChannel)proxy).GetProperty<Mesh>().WaitMembersAsync();
            return proxy;
        }
        static Shape? Nested(int depth) => depth == 0 ? null : new Shape { Inner = Nested(depth - 1) };
        await OpenAsync("ann", bulk);
        IBulk sender = await OpenAsync("bob", null);
        sender.Put(new byte[800_000], [], Nested(100));
        Check.Equal(await bulk.Calls.NextAsync(), "800000 0");
        sender.Put(new byte[5_000_000], [], null);
        Check.Equal(await bulk.Calls.NextAsync(), "5000000 0");
        sender.Put([], new int[200_000], null);
        Check.Equal(await bulk.Calls.NextAsync(), "0 200000");
        sender.Put([], [], Nested(200));
        Check.Equal(await bulk.Calls.NextAsync(), nameof(InvalidDataException));
    }

    private sealed class Bulk : IBulk
    {
        public Inbox<string> Calls { get; } = new();

        public void Put(byte[] bytes, int[] numbers, Shape? shape) => Calls.Add($"{bytes.Length} {numbers.Length}");
    }
}
