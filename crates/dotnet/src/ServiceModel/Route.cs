using System.Collections.Concurrent;

namespace PeerChannel.ServiceModel;

/// <summary>The channels of the mesh in which the calls of one factory are published and received.</summary>
/// <remarks>
/// An address without a path stands for the channel with the contract's name. So that a contract meets those that it
/// extends, an inherited operation is also published in their channels, and an instance also reads those. It takes
/// each call from the first of the call's channels that it reads.
/// </remarks>
internal sealed class Route
{
    private readonly Contract contract;
    private readonly ConcurrentDictionary<Operation, string[]> targets = new();

    /// <param name="contract">The factory's contract.</param>
    /// <param name="endpoint">Its address.</param>
    /// <param name="options">The options of its mesh.</param>
    public Route(Contract contract, Endpoint endpoint, MeshOptions options)
    {
        this.contract = contract;
        // Rights and sealing go by channel, so a copy in another one could reach members who must not read the call.
        bool mayHaveRights = options.MemberFile is not null || options.Certificate is not null || options.Ticket is not null || endpoint.MayBeTicket;
        Channels = endpoint.Path is null && !mayHaveRights ? [.. contract.Names] : [endpoint.Path ?? contract.Name];
    }

    /// <summary>The channels that an instance reads. The first is that of the address.</summary>
    public IReadOnlyList<string> Channels { get; }

    public IReadOnlyList<string> TargetsOf(Operation operation) =>
        Channels.Count == 1 ? Channels : targets.GetOrAdd(operation, it => [.. contract.NamesWith(it)]);

    /// <summary>Returns whether an instance gets a call from another channel than this one.</summary>
    public bool IsCopy(CallHeader call, string channel) => call.Channels.FirstOrDefault(Channels.Contains) is { } first && first != channel;
}
