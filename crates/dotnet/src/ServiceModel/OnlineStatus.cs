using System.ServiceModel;

namespace PeerChannel.ServiceModel;

/// <summary>Raises a channel's online and offline events.</summary>
internal sealed class OnlineStatus(Action<Exception> report) : IOnlineStatus
{
    private readonly object gate = new();
    private Mesh? mesh;
    private SynchronizationContext? context;

    /// <summary>The last event that was raised, so that the next one follows it.</summary>
    private Task raised = Task.CompletedTask;

    public event EventHandler? Online;

    public event EventHandler? Offline;

    public bool IsOnline { get; private set; }

    /// <summary>Whether a call was made while offline, and the node has had no neighbor since.</summary>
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
            if (mesh is null || mesh.IsOnline == IsOnline)
            {
                return;
            }
            bool isOnline = !IsOnline;
            IsOnline = isOnline;
            HasUnsentCalls &= !isOnline;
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
