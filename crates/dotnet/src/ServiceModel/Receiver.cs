using System.Reflection;
using System.Xml;

namespace PeerChannel.ServiceModel;

/// <summary>Calls an instance for each message of a subscription, one at a time.</summary>
internal sealed class Receiver(Binding binding, object instance)
{
    /// <summary>The end of the latest call, for which the next waits, even if it is from another channel.</summary>
    private Task previous = Task.CompletedTask;

    public object Instance => instance;

    /// <param name="subscription">Disposing it ends this task.</param>
    /// <param name="shared">Its node.</param>
    /// <param name="context">The context that opened the channel, such as that of a UI thread.</param>
    public async Task RunAsync(Subscription subscription, SharedMesh shared, SynchronizationContext? context)
    {
        PeerCall.Clear();
        Type type = instance.GetType();
        Attribute? behavior = Attributes.Find(type, "CallbackBehavior") ?? Attributes.Find(type, "ServiceBehavior");
        if (behavior?.Property("UseSynchronizationContext") is false)
        {
            context = null;
        }
        while (await subscription.ReadAsync().ConfigureAwait(false) is { } item)
        {
            if (item is not MeshMessage message)
            {
                binding.Report(new MessagesLostException((Report)item));
                continue;
            }
            try
            {
                if (Decode(message, shared) is not (Operation operation, object?[] arguments))
                {
                    continue;
                }
                // The filter has decided about this node's own calls when they were made.
                if (message.IsOwn || shared.Filter is not { } filter || Admits(filter, operation, message))
                {
                    Task? Invoke() => operation.Method.Invoke(instance, arguments) as Task;
                    await InvokeInTurnAsync(context, () => PeerCall.Run(message, binding.HasVerifiedNames, Invoke)).ConfigureAwait(false);
                }
            }
            catch (Exception error)
            {
                binding.Report(error is TargetInvocationException { InnerException: { } thrown } ? thrown : error);
            }
        }
    }

    /// <summary>Returns null for an own call that the instance must not get, or if it gets the call in another way.</summary>
    private (Operation, object?[])? Decode(MeshMessage message, SharedMesh shared)
    {
        if (message.IsOwn && !binding.TakesOwnCalls)
        {
            return null;
        }
        try
        {
            using XmlDictionaryReader reader = binding.Quotas.OpenReader(message.Payload);
            var header = CallHeader.Read(reader);
            if ((message.IsOwn && !header.IsEchoed) || !binding.Route.Takes(header, message.Channel, shared.Hosts.RoutesOf(instance)))
            {
                return null;
            }
            Operation operation = binding.Contract.FindReceived(header);
            return (operation, operation.Deserialize(reader, header, message.HopsLeft));
        }
        catch (Exception error)
        {
            // Mono's serializer uses reflection, and does not unwrap its own errors.
            string cause = (error is TargetInvocationException ? error.GetBaseException() : error).Message;
            throw new InvalidDataException(
                $"a message from {message.SenderName} ({message.Sender}) in {message.Channel} was dropped: {cause}", error);
        }
    }

    /// <summary>Shows the filter the call as it was decoded, because repeated or renamed elements could hide an argument from it.</summary>
    private bool Admits(CallFilter filter, Operation operation, MeshMessage message)
    {
        // The instance's arguments will not do, because writing a stream consumes it.
        using XmlDictionaryReader reader = binding.Quotas.OpenReader(message.Payload);
        object?[] arguments = operation.Deserialize(reader, CallHeader.Read(reader), message.HopsLeft);
        byte[] xml = operation.Serialize(arguments, []).Xml;
        return PeerCall.Run(message, binding.HasVerifiedNames, () => filter.Admits(binding, operation, xml));
    }

    private async Task InvokeInTurnAsync(SynchronizationContext? context, Func<Task?> invoke)
    {
        var ended = new TaskCompletionSource<bool>(TaskCreationOptions.RunContinuationsAsynchronously);
        await Interlocked.Exchange(ref previous, ended.Task).ConfigureAwait(false);
        try
        {
            await InvokeAsync(context, invoke).ConfigureAwait(false);
        }
        finally
        {
            ended.SetResult(true);
        }
    }

    private static Task InvokeAsync(SynchronizationContext? context, Func<Task?> invoke)
    {
        if (context is null)
        {
            return invoke() ?? Task.CompletedTask;
        }
        var started = new TaskCompletionSource<Task>(TaskCreationOptions.RunContinuationsAsynchronously);
        context.Post(_ =>
        {
            try
            {
                started.SetResult(invoke() ?? Task.CompletedTask);
            }
            catch (Exception error)
            {
                started.SetException(error);
            }
        }, null);
        return started.Task.Unwrap();
    }
}

/// <summary>Tells <see cref="PeerChannelFactory{TChannel}.Error"/> that calls did not reach the instance.</summary>
public sealed class MessagesLostException : MeshException
{
    internal MessagesLostException(Report report) : base(report.Description, report.Type) => Report = report;

    /// <summary>What was lost.</summary>
    public Report Report { get; }
}
