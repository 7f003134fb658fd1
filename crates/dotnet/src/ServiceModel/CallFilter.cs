using System.Reflection;
using System.Runtime.ExceptionServices;
using System.ServiceModel;
using System.Xml;
#if !NET
using PropagationFilter = System.ServiceModel.PeerMessagePropagationFilter;
#endif

namespace PeerChannel.ServiceModel;

/// <summary>Shows calls to a propagation filter as WCF's messages, on the context that set the filter, as WCF does.</summary>
internal sealed class CallFilter
{
    private readonly SynchronizationContext? context;
    private readonly Action<Exception> report;

    // On .NET, WCF's types come from a package that this one does not need.
    private readonly MethodInfo createMessage;
    private readonly object? messageVersion;
    private int hasReportedForwarding;

    public CallFilter(PropagationFilter filter, SynchronizationContext? context, Action<Exception> report)
    {
        Filter = filter;
        this.context = context;
        this.report = report;
#if NET
        Type message = filter.MessageType;
#else
        Type message = typeof(System.ServiceModel.Channels.Message);
#endif
        Type? version = message.Assembly.GetType("System.ServiceModel.Channels.MessageVersion");
        createMessage = (version is null ? null : message.GetMethod("CreateMessage", [version, typeof(string), typeof(XmlDictionaryReader)]))
            ?? throw new ArgumentException($"the filter takes a {message}, and not WCF's Message", nameof(filter));
        messageVersion = version!.GetProperty("Default")!.GetValue(null);
    }

    public PropagationFilter Filter { get; }

    /// <summary>Returns where a call of this node goes.</summary>
    public PeerMessagePropagation DecideOwn(Binding binding, Operation operation, byte[] xml) =>
        Decide(binding, operation, xml, PeerMessageOrigination.Local);

    /// <summary>Returns whether the call of another node reaches an instance.</summary>
    public bool Admits(Binding binding, Operation operation, byte[] xml)
    {
        PeerMessagePropagation decision = Decide(binding, operation, xml, PeerMessageOrigination.Remote);
        if (!decision.HasFlag(PeerMessagePropagation.Remote) && Interlocked.Exchange(ref hasReportedForwarding, 1) == 0)
        {
            report(new NotSupportedException(
                $"{Filter.GetType()} returned {decision} for the call of another node, but this node forwards such calls all the same"));
        }
        return decision.HasFlag(PeerMessagePropagation.Local);
    }

    private PeerMessagePropagation Decide(Binding binding, Operation operation, byte[] xml, PeerMessageOrigination origination)
    {
        using XmlDictionaryReader body = binding.Quotas.OpenReader(xml);
        using var message = (IDisposable)createMessage.Invoke(null, [messageVersion, operation.Action, body])!;
        object headers = createMessage.ReturnType.GetProperty("Headers")!.GetValue(message)!;
        headers.GetType().GetProperty("To")!.SetValue(headers, binding.Address);

        PeerMessagePropagation decision = default;
        ExceptionDispatchInfo? failure = null;
        void Ask(object? state)
        {
            try
            {
#if NET
                decision = Filter.Decide(message, origination);
#else
                decision = Filter.ShouldMessagePropagate((System.ServiceModel.Channels.Message)message, origination);
#endif
            }
            catch (Exception error)
            {
                failure = ExceptionDispatchInfo.Capture(error);
            }
        }
        if (context is null || context == SynchronizationContext.Current)
        {
            Ask(null);
        }
        else
        {
            context.Send(Ask, null);
        }
        failure?.Throw();
        return decision;
    }
}
