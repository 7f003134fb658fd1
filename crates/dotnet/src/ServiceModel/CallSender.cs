using System.ServiceModel;

namespace PeerChannel.ServiceModel;

/// <summary>Publishes the calls of one open channel, where its node's filter lets them go.</summary>
internal sealed class CallSender(Binding binding, SharedMesh shared)
{
    /// <summary>A larger hop count reaches the whole mesh.</summary>
    private const int HopsMax = 64;

    /// <summary>WCF's default.</summary>
    private static readonly TimeSpan SendTimeout = TimeSpan.FromMinutes(1);

    /// <summary>Whether it has published a call for other nodes.</summary>
    public bool HasSent { get; private set; }

    /// <summary>Throws at once if the call cannot be serialized, or the filter fails.</summary>
    public Task SendAsync(Operation operation, object?[] arguments)
    {
        IReadOnlyList<string> channels = binding.Route.TargetsOf(operation);
        (byte[] xml, long? hops) = operation.Serialize(arguments, channels);
        PeerMessagePropagation propagation = shared.Filter?.DecideOwn(binding, operation, xml) ?? PeerMessagePropagation.LocalAndRemote;
        bool isLocal = propagation.HasFlag(PeerMessagePropagation.Local);
        if (!propagation.HasFlag(PeerMessagePropagation.Remote))
        {
            return isLocal ? PublishAsync(channels, xml, new PublishOptions { Hops = 0 }) : Task.CompletedTask;
        }
        HasSent = true;
        shared.NoteCall();
        // WCF does not limit a message whose hop count is 0.
        PublishOptions? options = hops is > 0 and <= HopsMax ? new PublishOptions { Hops = (int)hops } : null;
        return PublishAsync(channels, isLocal ? xml : CallHeader.WithoutEcho(xml), options);
    }

    private async Task PublishAsync(IEnumerable<string> channels, byte[] xml, PublishOptions? options)
    {
        using var deadline = new CancellationTokenSource(SendTimeout);
        try
        {
            await Task.WhenAll([.. channels.Select(name => shared.Mesh.Channel(name).PublishAsync(xml, options, deadline.Token))]).ConfigureAwait(false);
        }
        catch (OperationCanceledException)
        {
            throw new TimeoutException("the mesh did not accept the message within a minute");
        }
        catch (PublishException error) when (error.Code == "too_large" && options is null)
        {
            throw new PublishException($"the call has {xml.Length} bytes, which exceeds the limit; {Quotas.Advice}", error.Code);
        }
    }
}
