using System.Reflection;
using System.Xml;

namespace PeerChannel.ServiceModel;

/// <summary>Calls an instance for each message of a subscription, one at a time.</summary>
internal sealed class Receiver(Contract contract, Route route, object instance, Action<Exception> report)
{
    /// <summary>The end of the latest call, for which the next waits, even if it is from another channel.</summary>
    private Task previous = Task.CompletedTask;

    /// <summary>Whether the instance gets the calls that its own node has made.</summary>
    public bool TakesOwnCalls { get; set; }

    /// <param name="subscription">Disposing it ends this task.</param>
    /// <param name="context">The context that opened the channel, such as that of a UI thread.</param>
    public async Task RunAsync(Subscription subscription, SynchronizationContext? context)
    {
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
                report(new MessagesLostException((Report)item));
                continue;
            }
            try
            {
                if ((TakesOwnCalls || !message.IsOwn) && Decode(message) is { } invoke)
                {
                    await InvokeInTurnAsync(context, () => PeerCall.Run(message, invoke)).ConfigureAwait(false);
                }
            }
            catch (Exception error)
            {
                report(error is TargetInvocationException { InnerException: { } thrown } ? thrown : error);
            }
        }
    }

    /// <summary>Returns a function that calls the instance, or null if another channel has the same call.</summary>
    private Func<Task?>? Decode(MeshMessage message)
    {
        try
        {
            using XmlDictionaryReader reader = Operation.OpenReader(message.Payload);
            var header = CallHeader.Read(reader);
            if (route.IsCopy(header, message.Channel))
            {
                return null;
            }
            Operation operation = contract.FindReceived(header);
            object?[] arguments = operation.Deserialize(reader, header, message.HopsLeft);
            return () => operation.Method.Invoke(instance, arguments) as Task;
        }
        catch (Exception error)
        {
            throw new InvalidDataException(
                $"a message from {message.SenderName} ({message.Sender}) in {message.Channel} was dropped: {error.Message}", error);
        }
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
