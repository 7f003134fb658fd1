using System.Globalization;
using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>A node's links and resolvers at one moment.</summary>
public sealed class MeshStatus
{
    internal MeshStatus(JsonObject json)
    {
        IsOnline = json.Flag("online");
        Members = (int)json.Integer("members");
        Relays = (int)json.Integer("relays");
        Neighbors = [.. json.Items<JsonObject>("neighbors").Select(it => new NeighborStatus(it))];
        Resolvers = [.. json.Items<JsonObject>("resolvers").Select(it => new ResolverStatus(it))];
    }

    /// <summary>Whether the node has a neighbor.</summary>
    public bool IsOnline { get; }

    /// <summary>The number of members, including this node.</summary>
    public int Members { get; }

    /// <summary>The number of relays through which others can reach this node.</summary>
    public int Relays { get; }

    /// <summary>The members to which it has a link.</summary>
    public IReadOnlyList<NeighborStatus> Neighbors { get; }

    /// <summary>Its resolvers.</summary>
    public IReadOnlyList<ResolverStatus> Resolvers { get; }
}

/// <summary>The link to a neighbor.</summary>
public sealed class NeighborStatus
{
    internal NeighborStatus(JsonObject json)
    {
        NodeId = json.Text("nodeId");
        Path = json.Text("path");
        RoundTrip = TimeSpan.FromTicks((long)(Convert.ToDouble(json["rtt"], CultureInfo.InvariantCulture) * TimeSpan.TicksPerMillisecond));
    }

    /// <summary>The neighbor's node id.</summary>
    public string NodeId { get; }

    /// <summary>The kind of path, such as <c>direct</c>.</summary>
    public string Path { get; }

    /// <summary>The round-trip time.</summary>
    public TimeSpan RoundTrip { get; }
}

/// <summary>The latest result of a resolver.</summary>
public sealed class ResolverStatus
{
    internal ResolverStatus(JsonObject json)
    {
        Description = json.Text("resolver");
        Error = json.OptionalText("error");
        Found = (int?)(long?)json["found"];
    }

    /// <summary>Names the resolver, for people.</summary>
    public string Description { get; }

    /// <summary>Why it has failed, or null if it works.</summary>
    public string? Error { get; }

    /// <summary>The number of nodes that it has found, if it has answered.</summary>
    public int? Found { get; }
}
