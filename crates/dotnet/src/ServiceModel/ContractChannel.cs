using System.Reflection;

namespace PeerChannel.ServiceModel;

/// <summary>What a proxy does: it publishes the contract's calls, and implements WCF's <c>IClientChannel</c>.</summary>
internal sealed class ContractChannel
{
    /// <summary>WCF's default for opening and for closing.</summary>
    public static readonly TimeSpan DefaultTimeout = TimeSpan.FromMinutes(1);

    /// <summary>How long opening waits for the members of a new node (a guess). The first call waits for the rest of the search.</summary>
    private static readonly TimeSpan MembersWait = TimeSpan.FromSeconds(1);

    private readonly object gate = new();
    private readonly Binding binding;
    private readonly PeerNode node;
    private readonly Dictionary<string, Delegate?> handlers = [];
    private readonly List<Subscription> subscriptions = [];
    private volatile State state = State.Created;
    private SharedMesh? shared;
    private CallSender? sender;

    public ContractChannel(Binding binding, Type type)
    {
        this.binding = binding;
        node = new PeerNode(binding.Report);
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
    public void Open(TimeSpan timeout, SynchronizationContext? context)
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
            using var deadline = new CancellationTokenSource(ForTimer(timeout));
            try
            {
                Join(context, deadline.Token);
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

    /// <summary>Waits until another member has the last calls, and reports it if none has them in time.</summary>
    public void Close(TimeSpan timeout)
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
        shared?.Hosts.Remove(binding);
        // First, because the calls may be waiting for an instance that has stopped reading.
        CloseSubscriptions();
        bool isFlushed = sender is not { HasSent: true } || shared!.FlushAsync(ForTimer(timeout)).GetAwaiter().GetResult();
        node.Stop();
        shared?.Mesh.Left -= Fault;
        bool isConfirmed = shared?.Release() ?? true;
        state = State.Closed;
        if (!isFlushed || !isConfirmed)
        {
            binding.Report(new MeshException(
                $"the last calls in {binding.Route.Own} may not have reached another member: none was connected, or none has accepted them in time", "nobody"));
        }
        Raise("Closed");
    }

    private static TimeSpan ForTimer(TimeSpan timeout) =>
        timeout == Timeout.InfiniteTimeSpan || timeout.TotalDays >= 24 ? Timeout.InfiniteTimeSpan : TimeSpan.FromTicks(Math.Max(0, timeout.Ticks));

    private void CloseSubscriptions()
    {
        subscriptions.ForEach(subscription => subscription.Dispose());
        subscriptions.Clear();
    }

    private void Join(SynchronizationContext? context, CancellationToken cancellationToken)
    {
        SharedMesh joined = SharedMesh.Acquire(binding.JoinOptions, cancellationToken);
        try
        {
            // As in WCF, a slow instance slows the senders down.
            var lossless = new SubscribeOptions { Lossless = true };
            foreach (string name in binding.Receiver is null ? [] : binding.Route.Channels)
            {
                subscriptions.Add(joined.Mesh.Channel(name).SubscribeAsync(lossless, cancellationToken).GetAwaiter().GetResult());
            }
            TimeSpan wait = joined.Age < MembersWait ? MembersWait : TimeSpan.Zero;
            Task.WaitAny([joined.FirstSearch, Task.Delay(wait, cancellationToken)], CancellationToken.None);
        }
        catch
        {
            CloseSubscriptions();
            joined.Release();
            throw;
        }
        shared = joined;
        joined.Hosts.Add(binding);
        sender = new CallSender(binding, joined);
        state = State.Opened;
        node.Follow(joined, context);
        foreach (Subscription subscription in subscriptions)
        {
            _ = Task.Run(() => binding.Receiver!.RunAsync(subscription, joined, context), CancellationToken.None);
        }
        joined.Mesh.Left += Fault;
    }

    private void Fault()
    {
        if (TryChange(State.Opened, State.Faulted))
        {
            node.Stop();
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
        Open(DefaultTimeout, SynchronizationContext.Current);
        // As in WCF, a program that opens a channel, calls and closes reaches the members that are there.
        shared!.FirstSearch.Wait();
        Task sent = sender!.SendAsync(operation, arguments);
        if (method.ReturnType == typeof(Task))
        {
            return sent;
        }
        sent.GetAwaiter().GetResult();
        return null;
    }

    private object? InvokeOnChannel(MethodInfo method, object?[] arguments)
    {
        TimeSpan timeout = arguments is { Length: 1 or 3 } && arguments[0] is TimeSpan given ? given : DefaultTimeout;
        SynchronizationContext? context = SynchronizationContext.Current;
        switch (method.Name)
        {
            case "Open":
                Open(timeout, context);
                return null;
            case "Close" or "Dispose":
                Close(timeout);
                return null;
            case "Abort":
                Close(TimeSpan.Zero);
                return null;
            case "BeginOpen":
                return AsyncResults.Begin(() => Open(timeout, context), arguments);
            case "BeginClose":
                return AsyncResults.Begin(() => Close(timeout), arguments);
            case "EndOpen" or "EndClose":
                AsyncResults.End(arguments[0]);
                return null;
#if NET
            case "DisposeAsync":
                return new ValueTask(Task.Run(() => Close(timeout)));
#endif
            case "get_State":
                return Enum.ToObject(method.ReturnType, (int)state);
            case "GetProperty":
                return FindProperty(method.ReturnType);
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

    private object? FindProperty(Type type)
    {
        if (type.FullName == "System.ServiceModel.PeerNode")
        {
            binding.Report(new NotSupportedException("only WCF can create its PeerNode: add `using PeerNode = PeerChannel.ServiceModel.PeerNode;`"));
        }
        return new object?[] { node, shared?.Mesh }.FirstOrDefault(type.IsInstanceOfType);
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
