using System.Diagnostics;

namespace PeerChannel.ServiceModel;

/// <summary>
/// Creates channels for a WCF contract with one-way operations. It replaces <c>ChannelFactory</c>,
/// <c>DuplexChannelFactory</c> and <c>ServiceHost</c> with a <c>NetPeerTcpBinding</c>, but does not speak their protocol.
/// </summary>
/// <typeparam name="TChannel">The contract, or an interface that extends it with <c>IClientChannel</c>.</typeparam>
public sealed class PeerChannelFactory<TChannel> : IDisposable
{
    private readonly Binding binding;
    private readonly List<ContractChannel> channels = [];
    private bool isClosed;

    /// <summary>Creates a factory whose channels only send.</summary>
    /// <param name="address"><c>net.p2p://MESH/CHANNEL</c>, or the name of an endpoint in <c>App.config</c>.</param>
    /// <param name="options">The credential, and other options. The node is always standalone.</param>
    public PeerChannelFactory(string address, MeshOptions options) : this(address, options, null) { }

    /// <summary>Creates a factory whose channels also receive. That includes their own calls, unless <c>Echo</c> is set to false.</summary>
    /// <param name="instance">Implements the callback contract, or else the contract itself.</param>
    /// <param name="address"><c>net.p2p://MESH/CHANNEL</c>, or the name of an endpoint in <c>App.config</c>.</param>
    /// <param name="options">The credential, and other options. The node is always standalone.</param>
    public PeerChannelFactory(object instance, string address, MeshOptions options)
        : this(address, options, instance ?? throw new ArgumentNullException(nameof(instance))) { }

    private PeerChannelFactory(string address, MeshOptions options, object? instance) =>
        binding = new Binding(typeof(TChannel), instance, Endpoint.Of(address), options, Report);

    /// <summary>
    /// Raised for lost messages (<see cref="MessagesLostException"/>), invalid ones (<see cref="InvalidDataException"/>),
    /// and exceptions of the instance. The channel continues. Without a handler, they are logged.
    /// </summary>
    public event ErrorEventHandler? Error;

    /// <summary>Creates a channel. It joins the mesh when it is opened, or at its first call.</summary>
    public TChannel CreateChannel() => (TChannel)Add().Instance;

    /// <summary>Creates and opens a channel. With an instance, this is what <c>ServiceHost.Open</c> does.</summary>
    /// <exception cref="JoinException">The node could not start.</exception>
    public TChannel OpenChannel()
    {
        ContractChannel channel = Add();
        channel.Open(ContractChannel.DefaultTimeout, SynchronizationContext.Current);
        return (TChannel)channel.Instance;
    }

    /// <summary>Closes all channels, after up to a minute for their last calls. The last channel of a mesh leaves it.</summary>
    public void Close() => Close(ContractChannel.DefaultTimeout);

    /// <summary>Closes all channels. <see cref="Error"/> reports calls that no other member has within the timeout.</summary>
    public void Close(TimeSpan timeout)
    {
        lock (channels)
        {
            isClosed = true;
        }
        var elapsed = Stopwatch.StartNew();
        foreach (ContractChannel channel in channels)
        {
            channel.Close(timeout == Timeout.InfiniteTimeSpan ? timeout : TimeSpan.FromTicks(Math.Max(0, timeout.Ticks - elapsed.Elapsed.Ticks)));
        }
    }

    /// <summary>Closes all channels, and waits only as long as <see cref="Mesh.Dispose"/> does.</summary>
    public void Abort() => Close(TimeSpan.Zero);

    /// <inheritdoc cref="Close()"/>
    public void Dispose() => Close();

    private ContractChannel Add()
    {
        lock (channels)
        {
            if (isClosed)
            {
                throw new ObjectDisposedException(GetType().Name);
            }
            var channel = new ContractChannel(binding, typeof(TChannel));
            channels.RemoveAll(it => it.IsClosed);
            channels.Add(channel);
            return channel;
        }
    }

    private void Report(Exception error)
    {
        try
        {
            if (Error is { } handler)
            {
                handler(this, new ErrorEventArgs(error));
            }
            else
            {
                MeshLog.Warn(error is MeshException or InvalidDataException or NotSupportedException { StackTrace: null } ? error.Message : error.ToString());
            }
        }
        catch (Exception second)
        {
            MeshLog.Warn($"a handler of PeerChannelFactory.Error failed: {second}");
        }
    }
}
