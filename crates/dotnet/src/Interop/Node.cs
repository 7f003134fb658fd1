using System.Collections.Concurrent;
using System.Runtime.InteropServices;

namespace PeerChannel.Interop;

/// <summary>A node of the C library, and the thread that completes the tasks of its calls.</summary>
internal sealed class Node : IDisposable
{
#if NET
    private const int NextTimeoutMs = Timeout.Infinite;
#else
    // Mono does not exit while a thread blocks in native code.
    private const int NextTimeoutMs = 250;
#endif

    private readonly long handle = Open();
    private readonly ConcurrentDictionary<long, TaskCompletionSource<bool>> waiting = new();

    public Node()
    {
        new Thread(CompleteCalls) { IsBackground = true, Name = "Peer Channel replies" }.Start();
        ExitFlush = new ExitFlush(this);
        Shutdown.Add(this);
    }

    public ExitFlush ExitFlush { get; }

    /// <summary>Whether the node has custom resolvers, which closing would stop before they have unregistered it.</summary>
    public bool LeavesBeforeClosing { get; set; }

    /// <summary>Starts a call, which the caller disposes.</summary>
    public Call Start(byte[] command, byte[] payload) =>
        new(this, Check(NativeMethods.Call(handle, command, payload, (nuint)payload.Length)));

    public Call Start(string name, object? argument = null, byte[]? payload = null) =>
        Start(JsonWriter.Command(name, argument), payload ?? []);

    /// <summary>Runs a command that creates no object.</summary>
    public async Task<Reply> RunAsync(string name, object? argument, byte[]? payload, CancellationToken cancellationToken)
    {
        cancellationToken.ThrowIfCancellationRequested();
        using Call call = Start(name, argument, payload);
        return await WaitAsync(call, [], cancellationToken).ConfigureAwait(false);
    }

    /// <summary>Runs a command, and returns the call that keeps its object.</summary>
    public async Task<(Call Call, Reply Reply)> CreateAsync(string name, object? argument, byte[]? payload, CancellationToken cancellationToken)
    {
        cancellationToken.ThrowIfCancellationRequested();
        Call call = Start(name, argument, payload);
        try
        {
            return (call, await WaitAsync(call, [], cancellationToken).ConfigureAwait(false));
        }
        catch
        {
            call.Dispose();
            throw;
        }
    }

    /// <summary>Waits for a reply, which uses the buffer if it fits. Cancellation leaves the call running.</summary>
    public async Task<Reply> WaitAsync(Call call, byte[] buffer, CancellationToken cancellationToken)
    {
        // Registered before the first read, so that the end of the call cannot be missed.
        var finished = new TaskCompletionSource<bool>(TaskCreationOptions.RunContinuationsAsynchronously);
        waiting[call.Id] = finished;
        try
        {
            if (TryRead(call, buffer) is { } reply)
            {
                return reply;
            }
            using (cancellationToken.Register(() => finished.TrySetCanceled(cancellationToken)))
            {
                await finished.Task.ConfigureAwait(false);
            }
            return TryRead(call, buffer) ?? throw new MeshClosedException("the mesh is closed");
        }
        finally
        {
            waiting.TryRemove(call.Id, out _);
        }
    }

    public void Release(long call)
    {
        // A second release, or one after the node was closed, has no effect.
        _ = NativeMethods.Release(handle, call);
        Wake(call);
    }

    public void Dispose()
    {
        Shutdown.Remove(this);
        if (LeavesBeforeClosing)
        {
            LeavesBeforeClosing = false;
            Leave();
        }
        _ = NativeMethods.Close(handle);
    }

    /// <summary>Returns the reply of a call if it has finished.</summary>
    public Reply? TryRead(Call call, byte[] buffer)
    {
        long status = NativeMethods.Wait(handle, call.Id, 0, buffer, (nuint)buffer.Length, out NativeMethods.Lengths lengths);
        switch (status)
        {
            case NativeMethods.Timeout:
                return null;
            case NativeMethods.BufferTooSmall:
                return TryRead(call, new byte[lengths.Json + 1 + lengths.Payload]);
            case NativeMethods.Failed:
                throw Errors.FromJson(new JsonReader(buffer).ReadObject());
            default:
                Check(status);
                return new Reply(buffer, (int)lengths.Json + 1, (int)lengths.Payload);
        }
    }

    private void Leave()
    {
        try
        {
            RunAsync("leave", TimeSpan.Zero, null, CancellationToken.None).GetAwaiter().GetResult();
        }
        catch (LeaveException error) when (!error.IsStored)
        {
            MeshLog.Warn(error.Message);
        }
        catch (MeshException)
        {
            // It is not in a mesh, or its store has the messages.
        }
    }

    private void CompleteCalls()
    {
        long call;
        while ((call = NativeMethods.Next(handle, NextTimeoutMs)) is > 0 or NativeMethods.Timeout)
        {
            Wake(call);
        }
        foreach (long remaining in waiting.Keys)
        {
            Wake(remaining);
        }
    }

    private void Wake(long call)
    {
        if (waiting.TryGetValue(call, out TaskCompletionSource<bool>? finished))
        {
            finished.TrySetResult(true);
        }
    }

    private static long Open()
    {
        NativeMethods.RequirePlatform();
        return Check(NativeMethods.Open());
    }

    public static long Check(long status) => status switch
    {
        >= 0 => status,
        NativeMethods.StaleHandle => throw new MeshClosedException("the mesh or this part of it is closed"),
        _ => throw new MeshException(Marshal.PtrToStringAnsi(NativeMethods.StatusText(status))!, "internal"),
    };
}

/// <summary>A call, and the object that it created. Disposing it cancels the one and frees the other.</summary>
internal readonly struct Call(Node node, long id) : IDisposable
{
    public Node Node => node;

    public long Id => id;

    public void Dispose() => node.Release(id);
}

/// <summary>The reply of a call: JSON text at the start of the buffer, and then the payload.</summary>
internal sealed class Reply(byte[] buffer, int payloadStart, int payloadLength)
{
    public byte[] Buffer => buffer;

    public int PayloadStart => payloadStart;

    public object? Value => new JsonReader(buffer).ReadValue();

    public byte[] Payload => Copy(payloadStart, payloadLength);

    public byte[] Copy(int start, int length)
    {
        byte[] bytes = length == 0 ? [] : new byte[length];
        System.Buffer.BlockCopy(buffer, start, bytes, 0, length);
        return bytes;
    }
}
