using System.Collections.Concurrent;
using System.Diagnostics;
using PeerChannel.Interop;

namespace PeerChannel.ServiceModel;

/// <summary>A node that all channels with the same mesh and options share, as in WCF. The last one leaves the mesh.</summary>
internal sealed class SharedMesh
{
    /// <summary>How long a new node waits for the mesh before it continues alone (a guess).</summary>
    private static readonly TimeSpan MembersTimeout = TimeSpan.FromSeconds(5);

    private static readonly ConcurrentDictionary<JoinOptions, Slot> Slots = new();

    private readonly Slot slot;
    private readonly Stopwatch age = Stopwatch.StartNew();
    private readonly object gate = new();
    private int users;

    /// <summary>Whether no neighbor was there for a call or has acknowledged it, and the node has had none since.</summary>
    private volatile bool hasUnsentCalls;

    private SharedMesh(Slot slot, Mesh mesh)
    {
        this.slot = slot;
        Mesh = mesh;
        mesh.Changed += (_, change) => NoteChange(change);
        mesh.ExitFlush.Limit = ContractChannel.DefaultTimeout;
        mesh.ExitFlush.IsLossKnown = () => hasUnsentCalls;
        FirstSearch = SearchAsync(mesh);
    }

    public Mesh Mesh { get; }

    public Hosts Hosts { get; } = new();

    /// <summary>The propagation filter of all its channels.</summary>
    public CallFilter? Filter { get; set; }

    /// <summary>The time since the node has joined.</summary>
    public TimeSpan Age => age.Elapsed;

    /// <summary>Completes when the node knows the members, or has found none in time.</summary>
    public Task FirstSearch { get; }

    /// <summary>Returns the node for the options of a join. The caller releases it once.</summary>
    public static SharedMesh Acquire(JoinOptions options, CancellationToken cancellationToken)
    {
        Slot slot = Slots.GetOrAdd(options, _ => new Slot());
        lock (slot)
        {
            if (slot.Current is not { users: > 0, Mesh.HasLeft: false } shared)
            {
                shared = slot.Current = new SharedMesh(slot, Mesh.JoinAsync(options, cancellationToken).GetAwaiter().GetResult());
            }
            shared.users++;
            return shared;
        }
    }

    /// <summary>Returns false if the node has left with messages that no other member has confirmed.</summary>
    public bool Release()
    {
        // Leaving is within the lock, so that the port is free for the next join.
        lock (slot)
        {
            return --users > 0 || Leave();
        }
    }

    /// <summary>Notes a call for other nodes. The library does not count one that it had nobody to send to.</summary>
    public void NoteCall()
    {
        lock (gate)
        {
            hasUnsentCalls |= !Mesh.IsOnline;
        }
    }

    /// <summary>Waits until another member has the node's calls. Returns false if that is in doubt.</summary>
    /// <param name="timeout">If it is zero, it is left to the node to report what no member has confirmed when it leaves.</param>
    public async Task<bool> FlushAsync(TimeSpan timeout)
    {
        try
        {
            if (timeout != TimeSpan.Zero && !Mesh.HasLeft)
            {
                using var deadline = new CancellationTokenSource();
                Task flushed = Mesh.FlushAsync(deadline.Token);
                deadline.CancelAfter(timeout);
                await flushed.ConfigureAwait(false);
            }
            return !hasUnsentCalls;
        }
        catch (Exception error) when (error is MeshException or OperationCanceledException)
        {
            return false;
        }
    }

    private void NoteChange(MeshEventArgs change)
    {
        lock (gate)
        {
            hasUnsentCalls &= !Mesh.IsOnline;
        }
        if (change.Type == "offline")
        {
            _ = NoteLossAsync();
        }
    }

    /// <summary>The library forgets an unacknowledged call after a minute, and the channel may close later than that.</summary>
    private async Task NoteLossAsync()
    {
        if (!await FlushAsync(Timeout.InfiniteTimeSpan).ConfigureAwait(false) && !Mesh.HasLeft)
        {
            NoteCall();
        }
    }

    private bool Leave()
    {
        try
        {
            Mesh.LeaveAsync(TimeSpan.Zero).GetAwaiter().GetResult();
            return true;
        }
        catch (LeaveException)
        {
            return false;
        }
        catch (MeshClosedException)
        {
            // It had left already, which has faulted its channels.
            return true;
        }
        finally
        {
            Mesh.Dispose();
        }
    }

    private static async Task SearchAsync(Mesh mesh)
    {
        using var deadline = new CancellationTokenSource(MembersTimeout);
        try
        {
            await mesh.WaitOnlineAsync(deadline.Token).ConfigureAwait(false);
            await mesh.WaitMembersAsync(deadline.Token).ConfigureAwait(false);
        }
        catch (Exception error) when (error is OperationCanceledException or MeshClosedException or JoinException)
        {
            // The node is alone, or its channels fault.
        }
    }

    /// <summary>The lock for one set of options, and their latest node.</summary>
    private sealed class Slot
    {
        public SharedMesh? Current { get; set; }
    }
}
