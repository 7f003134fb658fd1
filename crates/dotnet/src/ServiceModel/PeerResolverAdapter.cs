#if !NET
using System.Collections.ObjectModel;
using System.Net;
using System.ServiceModel;

namespace PeerChannel.ServiceModel;

/// <summary>Lets a subclass of WCF's <c>PeerResolver</c> serve as one of <see cref="MeshOptions.CustomResolvers"/>.</summary>
/// <remarks>Its mesh id is a key that does not reveal the mesh's name, and its <c>Initialize</c> is not called.</remarks>
/// <param name="resolver">The resolver.</param>
public sealed class PeerResolverAdapter(PeerResolver resolver) : IMeshResolver
{
    /// <summary>The timeout that the resolver is given, which is WCF's default for sending.</summary>
    private static readonly TimeSpan Timeout = TimeSpan.FromMinutes(1);

    private readonly PeerResolver resolver = resolver ?? throw new ArgumentNullException(nameof(resolver));

    /// <summary>What the resolver has returned for each node that is registered. Its lock keeps the changes in order.</summary>
    private readonly Dictionary<(string MeshKey, string NodeId), object> registrations = [];

    internal bool CanShareReferrals => resolver.CanShareReferrals;

    /// <inheritdoc/>
    public Task<IReadOnlyList<IReadOnlyList<IPEndPoint>>> ResolveAsync(string meshKey, int max, CancellationToken cancellationToken)
    {
        IEnumerable<PeerNodeAddress> nodes = resolver.Resolve(meshKey, max, Timeout) ?? Enumerable.Empty<PeerNodeAddress>();
        return Task.FromResult<IReadOnlyList<IReadOnlyList<IPEndPoint>>>([.. nodes.Select(FromWcf)]);
    }

    /// <inheritdoc/>
    public Task<TimeSpan?> RegisterAsync(NodeRegistration registration, CancellationToken cancellationToken)
    {
        lock (registrations)
        {
            if (registration.Addresses.Count == 0)
            {
                Unregister(registration);
            }
            else if (registrations.TryGetValue((registration.MeshKey, registration.NodeId), out object id))
            {
                resolver.Update(id, ToWcf(registration), Timeout);
            }
            else
            {
                registrations[(registration.MeshKey, registration.NodeId)] = resolver.Register(registration.MeshKey, ToWcf(registration), Timeout);
            }
        }
        return Task.FromResult<TimeSpan?>(null);
    }

    /// <inheritdoc/>
    public Task UnregisterAsync(NodeRegistration registration, CancellationToken cancellationToken)
    {
        lock (registrations)
        {
            Unregister(registration);
        }
        return Task.CompletedTask;
    }

    /// <summary>Adapters of one resolver are equal, so that their channels share a node.</summary>
    public override bool Equals(object? obj) => obj is PeerResolverAdapter other && resolver.Equals(other.resolver);

    /// <inheritdoc/>
    public override int GetHashCode() => resolver.GetHashCode();

    /// <inheritdoc/>
    public override string ToString() => resolver.ToString();

    private void Unregister(NodeRegistration registration)
    {
        if (registrations.TryGetValue((registration.MeshKey, registration.NodeId), out object id))
        {
            registrations.Remove((registration.MeshKey, registration.NodeId));
            resolver.Unregister(id, Timeout);
        }
    }

    /// <summary>WCF's address has one port, so addresses with another port than the first are left out.</summary>
    private static PeerNodeAddress ToWcf(NodeRegistration registration)
    {
        IPEndPoint first = registration.Addresses[0];
        var host = new IPEndPoint(new IPAddress(first.Address.GetAddressBytes()), first.Port);
        IPAddress[] addresses = [.. registration.Addresses.Where(it => it.Port == first.Port).Select(it => it.Address)];
        return new PeerNodeAddress(new EndpointAddress($"net.tcp://{host}/{registration.NodeId}"), new ReadOnlyCollection<IPAddress>(addresses));
    }

    private static IReadOnlyList<IPEndPoint> FromWcf(PeerNodeAddress node) =>
        [.. node.IPAddresses.Select(address => new IPEndPoint(address, node.EndpointAddress.Uri.Port))];
}
#endif
