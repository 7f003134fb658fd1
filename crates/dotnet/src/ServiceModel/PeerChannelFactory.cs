using PeerChannel.Interop;

namespace PeerChannel.ServiceModel;

/// <summary>
/// Creates channels for a WCF contract with one-way operations. It replaces <c>ChannelFactory</c>,
/// <c>DuplexChannelFactory</c> and <c>ServiceHost</c> with a <c>NetPeerTcpBinding</c>, but does not speak their protocol.
/// </summary>
/// <typeparam name="TChannel">The contract, or an interface that extends it with <c>IClientChannel</c>.</typeparam>
public sealed class PeerChannelFactory<TChannel> : IDisposable
    where TChannel : class
{
    private const string Scheme = "net.p2p://";

    private readonly Binding binding;
    private readonly List<ContractChannel> channels = [];
    private bool isClosed;

    /// <summary>Creates a factory whose channels only send.</summary>
    /// <param name="address"><c>net.p2p://MESH/CHANNEL</c>. Without a path, the channel has the contract's name.</param>
    /// <param name="options">The credential, and other options. The node is always standalone, with echo.</param>
    public PeerChannelFactory(string address, MeshOptions options) : this(address, options, null) { }

    /// <summary>Creates a factory whose channels also receive, including their own calls.</summary>
    /// <param name="instance">Implements the callback contract, or else the contract itself.</param>
    /// <param name="address"><c>net.p2p://MESH/CHANNEL</c>. Without a path, the channel has the contract's name.</param>
    /// <param name="options">The credential, and other options. The node is always standalone, with echo.</param>
    public PeerChannelFactory(object instance, string address, MeshOptions options)
        : this(address, options, instance ?? throw new ArgumentNullException(nameof(instance))) { }

    private PeerChannelFactory(string address, MeshOptions options, object? instance)
    {
        if (!address.StartsWith(Scheme, StringComparison.OrdinalIgnoreCase))
        {
            throw new ArgumentException($"\"{address}\" is not of the form {Scheme}MESH/CHANNEL", nameof(address));
        }
        string[] parts = address.Substring(Scheme.Length).TrimEnd('/').Split(['/'], 2);
        var contract = new Contract(typeof(TChannel), instance);
        JsonObject join = options.ToJson(parts[0].ToLowerInvariant());
        join["echo"] = true;
        ((JsonObject)join["native"]!)["standalone"] = true;
        Receiver? receiver = instance is null ? null : new Receiver(contract, instance, Report);
        binding = new Binding(contract, join, parts.Length == 2 ? parts[1] : contract.Name, receiver, Report);
    }

    /// <summary>
    /// Raised for lost messages (<see cref="MessagesLostException"/>), invalid ones (<see cref="InvalidDataException"/>),
    /// and exceptions of the instance. The channel continues. Without a handler, they are written to stderr.
    /// </summary>
    public event ErrorEventHandler? Error;

    /// <summary>Creates a channel. It joins the mesh when it is opened, or at its first call.</summary>
    public TChannel CreateChannel() => (TChannel)Add().Instance;

    /// <summary>Creates and opens a channel. With an instance, this is what <c>ServiceHost.Open</c> does.</summary>
    /// <exception cref="JoinException">The node could not start.</exception>
    public TChannel OpenChannel()
    {
        ContractChannel channel = Add();
        channel.Open();
        return (TChannel)channel.Instance;
    }

    /// <summary>Closes all channels. The last channel of a mesh leaves it, as <see cref="Mesh.Dispose"/> does.</summary>
    public void Close()
    {
        lock (channels)
        {
            isClosed = true;
        }
        foreach (ContractChannel channel in channels)
        {
            channel.Close();
        }
    }

    /// <inheritdoc cref="Close"/>
    public void Abort() => Close();

    /// <inheritdoc cref="Close"/>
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
                Errors.Warn(error is MeshException or InvalidDataException ? error.Message : error.ToString());
            }
        }
        catch (Exception second)
        {
            Errors.Warn($"a handler of PeerChannelFactory.Error failed: {second}");
        }
    }
}
