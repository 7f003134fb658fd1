using PeerChannel.Interop;

namespace PeerChannel.ServiceModel;

/// <summary>What the channels of one factory share.</summary>
internal sealed class Binding
{
    public Binding(Type channel, object? instance, Endpoint endpoint, MeshOptions options, Action<Exception> report)
    {
        Address = endpoint.Uri;
        Quotas = endpoint.QuotasWith(options);
        Contract = new Contract(channel, instance, Quotas);
        Route = new Route(Contract, endpoint, options);
        JoinOptions = endpoint.Join(options);
        Report = report;
        TakesOwnCalls = options.ChosenEcho ?? true;
        bool isSigned = !options.Settings.TryGetValue("origin_auth", out string? originAuth) || originAuth == "true";
        HasVerifiedNames = isSigned && (options.Certificate is not null || options.MemberFile is not null);
        Receiver = instance is null ? null : new Receiver(this, instance);
    }

    /// <summary>The address, unless it is no valid URI.</summary>
    public Uri? Address { get; }

    public Quotas Quotas { get; }

    public Contract Contract { get; }

    public Route Route { get; }

    public JoinOptions JoinOptions { get; }

    public Action<Exception> Report { get; }

    /// <summary>Whether the instance gets the calls that its own node has made.</summary>
    public bool TakesOwnCalls { get; }

    /// <summary>Whether the names of senders come from their certificates.</summary>
    public bool HasVerifiedNames { get; }

    public Receiver? Receiver { get; }
}
