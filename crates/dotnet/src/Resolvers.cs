using System.Net;
using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>Finds the members of a mesh in a place of your own, such as a database. See <see cref="MeshOptions.CustomResolvers"/>.</summary>
/// <remarks>
/// Its methods run on the thread pool, and may overlap. An exception is reported as the event <c>resolver_failed</c>, and the
/// node tries again later. Their token is canceled when the mesh is disposed.
/// </remarks>
public interface IMeshResolver
{
    /// <summary>Returns the addresses of each node that it knows. They may include the node that asks.</summary>
    /// <param name="meshKey">Identifies the mesh without revealing its name.</param>
    /// <param name="max">The number of nodes that are used. They are chosen at random if there are more.</param>
    /// <param name="cancellationToken">Cancels the lookup.</param>
    Task<IReadOnlyList<IReadOnlyList<IPEndPoint>>> ResolveAsync(string meshKey, int max, CancellationToken cancellationToken);

    /// <summary>Adds a node, or replaces its addresses.</summary>
    /// <returns>The lease, before whose end the node registers again; or null if the registration does not expire.</returns>
    Task<TimeSpan?> RegisterAsync(NodeRegistration registration, CancellationToken cancellationToken);

    /// <summary>Removes a node that is leaving, which waits up to a second for this.</summary>
    Task UnregisterAsync(NodeRegistration registration, CancellationToken cancellationToken);
}

/// <summary>What a node tells an <see cref="IMeshResolver"/> about itself.</summary>
public sealed class NodeRegistration
{
    internal NodeRegistration(JsonObject json)
    {
        MeshKey = json.Text("mesh");
        NodeId = json.Text("nodeId");
        Addresses = [.. json.Items<string>("addresses").Select(Interop.Addresses.Parse)];
    }

    /// <summary>Identifies the mesh without revealing its name, in hexadecimal.</summary>
    public string MeshKey { get; }

    /// <summary>The node's public key, in hexadecimal.</summary>
    public string NodeId { get; }

    /// <summary>The UDP addresses at which others may reach it.</summary>
    public IReadOnlyList<IPEndPoint> Addresses { get; }
}
