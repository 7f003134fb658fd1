using System.ServiceModel;
using PeerChannel.Interop;
#if !NET
using PropagationFilter = System.ServiceModel.PeerMessagePropagationFilter;
#endif

namespace PeerChannel.ServiceModel;

/// <summary>A channel's view of its node, which <c>GetProperty</c> returns even before the channel is open.</summary>
/// <remarks>
/// Only WCF can create its own class of this name, so on .NET Framework add
/// <c>using PeerNode = PeerChannel.ServiceModel.PeerNode;</c>.
/// </remarks>
public sealed class PeerNode : IOnlineStatus
{
    private readonly object gate = new();
    private readonly Action<Exception> report;

    /// <summary>The node, while the channel is open.</summary>
    private SharedMesh? shared;
    private SynchronizationContext? context;

    /// <summary>The filter that was set while the channel was not open.</summary>
    private CallFilter? earlyFilter;

    /// <summary>The last event that was raised, so that the next one follows it.</summary>
    private Task raised = Task.CompletedTask;

    internal PeerNode(Action<Exception> report) => this.report = report;

    /// <summary>Raised when the node gets its first neighbor.</summary>
    public event EventHandler? Online;

    /// <summary>Raised when the node loses its last neighbor.</summary>
    public event EventHandler? Offline;

    /// <summary>Whether the channel is open, and its node has a neighbor.</summary>
    public bool IsOnline { get; private set; }

    /// <summary>The UDP port at which the node listens, or 0 while the channel is not open.</summary>
    public int Port => shared is { } node ? Addresses.Parse(node.Mesh.LocalAddress).Port : 0;

    /// <summary>Decides where the node's own calls go, and which calls of others reach its instances.</summary>
    /// <remarks>It applies to all channels that share the node. It cannot stop the node from forwarding the calls of others.</remarks>
    public PropagationFilter? MessagePropagationFilter
    {
        get => (shared is { } node ? node.Filter : earlyFilter)?.Filter;
        set
        {
            CallFilter? filter = value is null ? null : new CallFilter(value, SynchronizationContext.Current, report);
            lock (gate)
            {
                earlyFilter = filter;
                shared?.Filter = filter;
            }
        }
    }

    /// <summary>Makes an open channel's node ask its resolvers at once. It does not wait for their answers.</summary>
    public void RefreshConnection() => shared?.Mesh.RefreshAsync().GetAwaiter().GetResult();

    internal void Follow(SharedMesh followed, SynchronizationContext? eventContext)
    {
        lock (gate)
        {
            context = eventContext;
            shared = followed;
            if (earlyFilter is not null)
            {
                followed.Filter = earlyFilter;
            }
        }
        followed.Mesh.Changed += Update;
        Update(followed, EventArgs.Empty);
    }

    internal void Stop()
    {
        lock (gate)
        {
            shared?.Mesh.Changed -= Update;
            shared = null;
            IsOnline = false;
        }
    }

    private void Update(object? sender, EventArgs change)
    {
        lock (gate)
        {
            if (shared is null || shared.Mesh.IsOnline == IsOnline)
            {
                return;
            }
            bool isOnline = !IsOnline;
            IsOnline = isOnline;
            if (context is null)
            {
                raised = raised.ContinueWith(_ => Raise(isOnline), TaskScheduler.Default);
            }
            else
            {
                context.Post(_ => Raise(isOnline), null);
            }
        }
    }

    private void Raise(bool isOnline)
    {
        try
        {
            (isOnline ? Online : Offline)?.Invoke(this, EventArgs.Empty);
        }
        catch (Exception error)
        {
            report(error);
        }
    }
}
