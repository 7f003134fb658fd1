using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>
/// The messages of some channels, in each publisher's order, with a <see cref="Report"/> for every loss.
/// Only one task at a time may read it. Canceling a read loses nothing.
/// </summary>
public sealed class Subscription : IDisposable
#if NET
    , IAsyncEnumerable<Incoming>
#endif
{
    private readonly Call subscription;
    private readonly byte[] readCommand;
    private readonly BatchReader reader = new();
    private readonly Queue<Entry> entries = new();
    private byte[] buffer = [];
    private bool isInHistory = true;

    /// <summary>1 while a task waits for a batch.</summary>
    private int waiters;
    private volatile bool isDisposed;

    /// <summary>The id of the call that reads the next batch.</summary>
    private long read;

    private Subscription(Call subscription, string? cursor)
    {
        this.subscription = subscription;
        readCommand = JsonWriter.Command("readMessages", subscription.Id);
        Cursor = cursor;
        StartRead();
    }

    /// <summary>The position after the last item that was returned. See <see cref="SubscribeOptions.TrackCursor"/>.</summary>
    public string? Cursor { get; private set; }

    /// <summary>Waits for the next item. Returns null once this is disposed or the node has left.</summary>
    public async Task<Incoming?> ReadAsync(CancellationToken cancellationToken = default)
    {
        cancellationToken.ThrowIfCancellationRequested();
        do
        {
            if (TryRead() is { } item)
            {
                return item;
            }
        }
        while (await FillAsync(cancellationToken).ConfigureAwait(false));
        return null;
    }

    /// <summary>Returns the rest of the history, such as all latest values. Live messages follow it.</summary>
    public async Task<IReadOnlyList<Incoming>> ReadHistoryAsync(CancellationToken cancellationToken = default)
    {
        while (isInHistory && !entries.Any(entry => entry.Item is null))
        {
            if (!await FillAsync(cancellationToken).ConfigureAwait(false))
            {
                throw new MeshClosedException("the subscription ended within its history");
            }
        }
        var items = new List<Incoming>();
        while (isInHistory && Take() is { } item)
        {
            items.Add(item);
        }
        return items;
    }

#if NET
    /// <summary>Returns the items, until this is disposed or the node has left.</summary>
    public async IAsyncEnumerator<Incoming> GetAsyncEnumerator(CancellationToken cancellationToken = default)
    {
        do
        {
            while (!cancellationToken.IsCancellationRequested && TryRead() is { } item)
            {
                yield return item;
            }
            cancellationToken.ThrowIfCancellationRequested();
        }
        while (await FillAsync(cancellationToken).ConfigureAwait(false));
    }
#endif

    /// <summary>Ends the subscription, and a read that is waiting.</summary>
    public void Dispose()
    {
        isDisposed = true;
        subscription.Dispose();
        subscription.Node.Release(Interlocked.Read(ref read));
    }

    internal static async Task<Subscription> OpenAsync(Node node, JsonObject selection, SubscribeOptions? options, CancellationToken cancellationToken)
    {
        options ??= new SubscribeOptions();
        (Call call, _) = await node.CreateAsync("subscribe", options.ToJson(selection), null, cancellationToken).ConfigureAwait(false);
        return new Subscription(call, options.Cursor);
    }

    private Incoming? TryRead()
    {
        while (entries.Count > 0 && !isDisposed)
        {
            if (Take() is { } item)
            {
                return item;
            }
        }
        return null;
    }

    private Incoming? Take()
    {
        Entry entry = entries.Dequeue();
        Cursor = entry.Cursor ?? Cursor;
        isInHistory &= entry.Item is not null;
        return entry.Item;
    }

    /// <summary>Waits for a batch. Returns false if none will come.</summary>
    private async Task<bool> FillAsync(CancellationToken cancellationToken)
    {
        if (Interlocked.Exchange(ref waiters, 1) == 1)
        {
            throw new InvalidOperationException("another task is reading this subscription");
        }
        try
        {
            var call = new Call(subscription.Node, read);
            Reply batch = await call.Node.WaitAsync(call, buffer, cancellationToken).ConfigureAwait(false);
            call.Dispose();
            buffer = batch.Buffer;
            reader.Decode(batch, entries);
            StartRead();
            return true;
        }
        catch (MeshClosedException)
        {
            return false;
        }
        finally
        {
            Volatile.Write(ref waiters, 0);
        }
    }

    private void StartRead()
    {
        Interlocked.Exchange(ref read, subscription.Node.Start(readCommand, []).Id);
        if (isDisposed)
        {
            // Another thread may have released only the previous read.
            Dispose();
        }
    }
}
