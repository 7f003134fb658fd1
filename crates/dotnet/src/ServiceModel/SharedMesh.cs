using System.Collections.Concurrent;
using System.Diagnostics;
using PeerChannel.Interop;

namespace PeerChannel.ServiceModel;

/// <summary>A node that all channels with the same mesh and options share, as in WCF. The last one leaves the mesh.</summary>
#pragma warning disable CA1001 // A token source without a timer holds no resource.
internal sealed class SharedMesh
#pragma warning restore CA1001
{
    /// <summary>How long a new node waits for the mesh before it continues alone (a guess).</summary>
    private static readonly TimeSpan MembersTimeout = TimeSpan.FromSeconds(5);

    /// <summary>The same as for <see cref="Mesh.Dispose"/>.</summary>
    private static readonly TimeSpan LeaveTimeout = TimeSpan.FromSeconds(2);

    private static readonly ConcurrentDictionary<string, Slot> Slots = new();

    private readonly Slot slot;
    private readonly Stopwatch age = Stopwatch.StartNew();
    private volatile CancellationTokenSource neighborLost = new();
    private int users;

    private SharedMesh(Slot slot, Mesh mesh)
    {
        this.slot = slot;
        Mesh = mesh;
        mesh.Changed += (_, change) => NoteChange(change);
        FirstSearch = SearchAsync(mesh);
    }

    public Mesh Mesh { get; }

    /// <summary>A token that is canceled when the node next loses a neighbor.</summary>
    public CancellationToken NeighborLost => neighborLost.Token;

    /// <summary>The time since the node has joined.</summary>
    public TimeSpan Age => age.Elapsed;

    /// <summary>Completes when the node knows the members, or has found none in time.</summary>
    public Task FirstSearch { get; }

    /// <summary>Returns the node for the options of a join. The caller releases it once.</summary>
    public static SharedMesh Acquire(JsonObject options, CancellationToken cancellationToken)
    {
        Slot slot = Slots.GetOrAdd(Convert.ToBase64String(JsonWriter.Command("join", options)), _ => new Slot());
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

    private void NoteChange(MeshEventArgs change)
    {
        if (change.Type is "neighbor_down" or "lagged")
        {
            Interlocked.Exchange(ref neighborLost, new CancellationTokenSource()).Cancel();
        }
    }

    private bool Leave()
    {
        try
        {
            // Without a neighbor there is nobody to wait for, and the channels know of their unsent calls.
            if (Mesh.IsOnline)
            {
                Mesh.LeaveAsync(LeaveTimeout).GetAwaiter().GetResult();
            }
            return true;
        }
        catch (LeaveException error)
        {
            // It is also thrown if nobody has taken over the messages of other members.
            return error.Uncommitted == 0;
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
