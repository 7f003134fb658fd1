using System.Diagnostics;
using System.ServiceModel;

namespace PeerChannel.ServiceModel;

/// <summary>Raises a channel's online and offline events.</summary>
internal sealed class OnlineStatus(Action<Exception> report) : IOnlineStatus
{
    /// <summary>A node detects a dead link within this time.</summary>
    private static readonly TimeSpan LinkTimeout = TimeSpan.FromSeconds(10);

    private readonly object gate = new();

    /// <summary>It does not run before the first call.</summary>
    private readonly Stopwatch sinceLastCall = new();
    private Mesh? mesh;
    private SynchronizationContext? context;
    private bool hasLastLinkFailed;

    /// <summary>The last event that was raised, so that the next one follows it.</summary>
    private Task raised = Task.CompletedTask;

    public event EventHandler? Online;

    public event EventHandler? Offline;

    public bool IsOnline { get; private set; }

    /// <summary>Whether a call was made while offline or on a link that may have been dead, and the node has had no neighbor since.</summary>
    public bool HasUnsentCalls { get; private set; }

    public void Follow(Mesh followed, SynchronizationContext? eventContext)
    {
        context = eventContext;
        mesh = followed;
        followed.Changed += Update;
        Update(followed, EventArgs.Empty);
    }

    public void NoteCall()
    {
        lock (gate)
        {
            HasUnsentCalls |= mesh is { IsOnline: false };
            sinceLastCall.Restart();
        }
    }

    public void Stop()
    {
        lock (gate)
        {
            mesh?.Changed -= Update;
            mesh = null;
            IsOnline = false;
        }
    }

    private void Update(object? sender, EventArgs change)
    {
        lock (gate)
        {
            if (change is MeshEventArgs { Type: "neighbor_down", Reason: { } reason })
            {
                hasLastLinkFailed = reason.StartsWith("lost:", StringComparison.Ordinal);
            }
            if (mesh is null || mesh.IsOnline == IsOnline)
            {
                return;
            }
            bool isOnline = !IsOnline;
            IsOnline = isOnline;
            bool hasRecentCall = sinceLastCall.IsRunning && sinceLastCall.Elapsed < LinkTimeout;
            HasUnsentCalls = !isOnline && (HasUnsentCalls || (hasLastLinkFailed && hasRecentCall));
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
