#if NET
using System.ServiceModel;

namespace PeerChannel.ServiceModel;

/// <summary>The type of <see cref="PeerNode.MessagePropagationFilter"/>. Derive from <see cref="PropagationFilter{TMessage}"/>.</summary>
public abstract class PropagationFilter
{
    private protected PropagationFilter() { }

    internal abstract Type MessageType { get; }

    internal abstract PeerMessagePropagation Decide(object message, PeerMessageOrigination origination);
}

/// <summary>
/// Stands for <c>PeerMessagePropagationFilter</c> of .NET Framework, which WCF's packages for .NET lack. A <c>using</c> alias
/// gives it that name.
/// </summary>
/// <typeparam name="TMessage">WCF's <c>Message</c>, from a package that this one does not need.</typeparam>
public abstract class PropagationFilter<TMessage> : PropagationFilter
{
    /// <summary>Creates a filter.</summary>
    protected PropagationFilter() { }

    internal override Type MessageType => typeof(TMessage);

    /// <summary>Returns where a call goes.</summary>
    /// <param name="message">Has the call's action and address, and its XML as the body.</param>
    /// <param name="origination">Whether this node or another has made the call.</param>
    public abstract PeerMessagePropagation ShouldMessagePropagate(TMessage message, PeerMessageOrigination origination);

    internal override PeerMessagePropagation Decide(object message, PeerMessageOrigination origination) =>
        ShouldMessagePropagate((TMessage)message, origination);
}
#endif
