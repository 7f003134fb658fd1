using System.Collections.Concurrent;

namespace PeerChannel.ServiceModel;

/// <summary>The channels of the mesh in which the calls of one factory are published and received.</summary>
/// <remarks>
/// An address without a path stands for the channel with the contract's name. So that a contract meets those that it
/// extends, an inherited operation is also published in a channel beside each of theirs, and an instance reads both
/// kinds. The copies are kept apart because release 0.4.0 would not recognize them as copies.
/// </remarks>
internal sealed class Route
{
    private readonly Contract contract;
    private readonly bool meetsBases;
    private readonly ConcurrentDictionary<Operation, string[]> targets = new();

    /// <param name="contract">The factory's contract.</param>
    /// <param name="endpoint">Its address.</param>
    /// <param name="options">The options of its mesh.</param>
    public Route(Contract contract, Endpoint endpoint, MeshOptions options)
    {
        this.contract = contract;
        // Rights and sealing go by channel, so a copy in another one could reach members who must not read the call.
        bool mayHaveRights = options.MemberFile is not null || options.Certificate is not null || options.Ticket is not null || endpoint.MayBeTicket;
        meetsBases = endpoint.Path is null && !mayHaveRights;
        Own = endpoint.Path ?? contract.Name;
        Channels = meetsBases ? [.. contract.Names, .. contract.Names.Select(CopiesFor)] : [Own];
    }

    /// <summary>The channel of the address.</summary>
    public string Own { get; }

    /// <summary>The channels that an instance reads.</summary>
    public IReadOnlyList<string> Channels { get; }

    public IReadOnlyList<string> TargetsOf(Operation operation) =>
        meetsBases ? targets.GetOrAdd(operation, it => [Own, .. contract.BasesWith(it).Select(CopiesFor)]) : Channels;

    /// <summary>Returns whether an instance gets a call from this route and this channel, and not from another one.</summary>
    /// <param name="call">The call's header.</param>
    /// <param name="channel">The channel in which it has arrived.</param>
    /// <param name="hosted">All routes of the instance.</param>
    public bool Takes(CallHeader call, string channel, IEnumerable<Route> hosted)
    {
        IReadOnlyList<string> channels = call.Channels.Contains(channel) ? call.Channels : [channel];
        if (channels.First(Channels.Contains) != channel)
        {
            return false;
        }
        // Of several contracts, the instance gets it through the sender's, or else through the first that meets it.
        Route? taker = hosted.OrderBy(route => route.Own != channels[0]).FirstOrDefault(route => channels.Any(route.Channels.Contains));
        return Own == channels[0] || taker is null || taker.Own == Own;
    }

    private static string CopiesFor(string contract) => contract + "/inherited";
}
