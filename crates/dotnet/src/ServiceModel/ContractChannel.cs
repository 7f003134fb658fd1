using System.Reflection;
using PeerChannel.Interop;

namespace PeerChannel.ServiceModel;

/// <summary>What a proxy does: it publishes the contract's calls, and implements WCF's <c>IClientChannel</c>.</summary>
internal sealed class ContractChannel
{
    /// <summary>A larger hop count reaches the whole mesh.</summary>
    private const int HopsMax = 64;

    /// <summary>WCF's default for opening and for sending.</summary>
    private static readonly TimeSpan DefaultTimeout = TimeSpan.FromMinutes(1);

    private readonly object gate = new();
    private readonly Binding binding;
    private readonly OnlineStatus status;
    private readonly Dictionary<string, Delegate?> handlers = [];
    private volatile State state = State.Created;
    private SharedMesh? shared;
    private MeshChannel? channel;
    private Subscription? subscription;

    public ContractChannel(Binding binding, Type type)
    {
        this.binding = binding;
        status = new OnlineStatus(binding.Report);
        Instance = Proxy.Create(type, binding.Contract.ClientChannel, Invoke);
    }

    /// <summary>The values of WCF's <c>CommunicationState</c>, in its order.</summary>
    private enum State
    {
        Created,
        Opening,
        Opened,
        Closing,
        Closed,
        Faulted,
    }

    /// <summary>The proxy.</summary>
    public object Instance { get; }

    public bool IsClosed => state == State.Closed;

    /// <summary>Joins the mesh, or waits until another thread has. Events are raised outside the lock.</summary>
    public void Open(TimeSpan? timeout = null)
    {
        if (TryChange(State.Created, State.Opening))
        {
            Raise("Opening");
        }
        lock (gate)
        {
            if (state is not (State.Created or State.Opening))
            {
                RequireOpen();
                return;
            }
            using var deadline = new CancellationTokenSource(timeout is { TotalDays: >= 24 } ? Timeout.InfiniteTimeSpan : timeout ?? DefaultTimeout);
            try
            {
                Join(deadline.Token);
            }
            catch (OperationCanceledException)
            {
                throw new TimeoutException("the channel did not open in time");
            }
            finally
            {
                // After a failure, it can be opened again.
                TryChange(State.Opening, State.Created);
            }
        }
        Raise("Opened");
    }

    public void Close()
    {
        lock (gate)
        {
            if (state is State.Closing or State.Closed)
            {
                return;
            }
            state = State.Closing;
        }
        Raise("Closing");
        status.Stop();
        subscription?.Dispose();
        shared?.Mesh.Left -= Fault;
        bool isConfirmed = shared?.Release() ?? true;
        state = State.Closed;
        if (status.HasUnsentCalls || !isConfirmed)
        {
            binding.Report(new MeshException($"the last calls in {binding.Channel} may not have reached another member, because none was connected or answered", "nobody"));
        }
        Raise("Closed");
    }

    private void Join(CancellationToken cancellationToken)
    {
        SharedMesh joined = SharedMesh.Acquire(binding.JoinOptions, cancellationToken);
        try
        {
            channel = joined.Mesh.Channel(binding.Channel);
            if (binding.Receiver is not null)
            {
                // As in WCF, a slow instance slows the senders down.
                subscription = channel.SubscribeAsync(new SubscribeOptions { Lossless = true }, cancellationToken).GetAwaiter().GetResult();
            }
            // As in WCF, a program that opens a channel, calls and closes reaches the members that are there.
            Task.WaitAny([joined.FirstSearch, Task.Delay(Timeout.Infinite, cancellationToken)], CancellationToken.None);
        }
        catch
        {
            joined.Release();
            throw;
        }
        shared = joined;
        state = State.Opened;
        SynchronizationContext? context = SynchronizationContext.Current;
        status.Follow(joined.Mesh, context);
        if (binding.Receiver is { } receiver)
        {
            _ = Task.Run(() => receiver.RunAsync(subscription!, context), CancellationToken.None);
        }
        joined.Mesh.Left += Fault;
    }

    private void Fault()
    {
        if (TryChange(State.Opened, State.Faulted))
        {
            status.Stop();
            binding.Report(new MeshClosedException("the node has left the mesh, so the channel is faulted"));
            Raise("Faulted");
        }
    }

    private bool TryChange(State from, State to)
    {
        lock (gate)
        {
            bool isExpected = state == from;
            if (isExpected)
            {
                state = to;
            }
            return isExpected;
        }
    }

    private object? Invoke(MethodInfo method, object?[] arguments)
    {
        if (binding.Contract.FindSent(method) is not { } operation)
        {
            return InvokeOnChannel(method, arguments);
        }
        Open();
        Task sent = SendAsync(operation.Serialize(arguments));
        status.NoteCall();
        if (method.ReturnType == typeof(Task))
        {
            return sent;
        }
        sent.GetAwaiter().GetResult();
        return null;
    }

    private async Task SendAsync((byte[] Xml, long? Hops) call)
    {
        // WCF does not limit a message whose hop count is 0.
        PublishOptions? options = call.Hops is > 0 and <= HopsMax ? new PublishOptions { Hops = (int)call.Hops } : null;
        using var deadline = new CancellationTokenSource(DefaultTimeout);
        try
        {
            await channel!.PublishAsync(call.Xml, options, deadline.Token).ConfigureAwait(false);
        }
        catch (OperationCanceledException)
        {
            throw new TimeoutException("the mesh did not accept the message within a minute");
        }
    }

    private object? InvokeOnChannel(MethodInfo method, object?[] arguments)
    {
        switch (method.Name)
        {
            case "Open":
                Open(arguments.OfType<TimeSpan?>().FirstOrDefault());
                return null;
            case "Close" or "Abort" or "Dispose":
                Close();
                return null;
#if NET
            case "DisposeAsync":
                return new ValueTask(Task.Run(Close));
#endif
            case "get_State":
                return Enum.ToObject(method.ReturnType, (int)state);
            case "GetProperty":
                return new object?[] { status, shared?.Mesh }.FirstOrDefault(method.ReturnType.IsInstanceOfType);
        }
        string[] words = method.Name.Split('_');
        if (method.IsSpecialName && words[0] is "add" or "remove")
        {
            string name = words[1];
            lock (handlers)
            {
                handlers.TryGetValue(name, out Delegate? present);
                var handler = (Delegate?)arguments[0];
                handlers[name] = words[0] == "add" ? Delegate.Combine(present, handler) : Delegate.Remove(present, handler);
            }
            return null;
        }
        throw new NotSupportedException($"{method.DeclaringType}.{method.Name} is not an operation, and a channel of Peer Channel lacks it");
    }

    private void RequireOpen()
    {
        if (state != State.Opened)
        {
            throw new ObjectDisposedException(binding.Contract.Name, "the channel is closed or faulted");
        }
    }

    private void Raise(string name)
    {
        Delegate? handler;
        lock (handlers)
        {
            handlers.TryGetValue(name, out handler);
        }
        try
        {
            (handler as EventHandler)?.Invoke(Instance, EventArgs.Empty);
        }
        catch (Exception error)
        {
            binding.Report(error);
        }
    }
}

/// <summary>What the channels of one factory share.</summary>
internal sealed class Binding(Contract contract, JsonObject joinOptions, string channel, Receiver? receiver, Action<Exception> report)
{
    public Contract Contract => contract;

    public JsonObject JoinOptions => joinOptions;

    public string Channel => channel;

    public Receiver? Receiver => receiver;

    public Action<Exception> Report => report;
}
