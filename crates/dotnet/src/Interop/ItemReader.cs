namespace PeerChannel.Interop;

/// <summary>Reads the items of one of the library's objects, one for each call. Canceling a read loses nothing.</summary>
/// <param name="source">The call that keeps the object, which this disposes.</param>
/// <param name="command">The command that reads an item.</param>
internal sealed class ItemReader(Call source, string command) : IDisposable
{
    /// <summary>1 while a task waits for an item.</summary>
    private int waiters;
    private volatile bool isDisposed;

    /// <summary>The id of the call that reads the next item, or 0.</summary>
    private long read;

    /// <summary>Waits for an item. Returns null once this is disposed or the node has left.</summary>
    public async Task<Reply?> ReadAsync(CancellationToken cancellationToken)
    {
        cancellationToken.ThrowIfCancellationRequested();
        if (Interlocked.Exchange(ref waiters, 1) == 1)
        {
            throw new InvalidOperationException("another task is reading");
        }
        bool isCanceled = false;
        try
        {
            if (read == 0)
            {
                Interlocked.Exchange(ref read, source.Node.Start(command, source.Id).Id);
            }
            return isDisposed ? null : await source.Node.WaitAsync(new Call(source.Node, read), [], cancellationToken).ConfigureAwait(false);
        }
        catch (OperationCanceledException)
        {
            // The next read continues this call.
            isCanceled = true;
            throw;
        }
        catch (MeshClosedException)
        {
            return null;
        }
        finally
        {
            if (!isCanceled)
            {
                source.Node.Release(Interlocked.Exchange(ref read, 0));
            }
            Volatile.Write(ref waiters, 0);
        }
    }

    public void Dispose()
    {
        isDisposed = true;
        source.Dispose();
        source.Node.Release(Interlocked.Read(ref read));
    }
}
