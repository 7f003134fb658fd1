#if NET
namespace System.ServiceModel;

/// <summary>Where a filter lets a call go. WCF's packages for .NET lack this enum of .NET Framework.</summary>
public enum PeerMessagePropagation
{
    /// <summary>Nowhere.</summary>
    None,

    /// <summary>To this node's instances.</summary>
    Local,

    /// <summary>To other nodes.</summary>
    Remote,

    /// <summary>To both.</summary>
    LocalAndRemote,
}

/// <summary>Who has made a call. WCF's packages for .NET lack this enum of .NET Framework.</summary>
public enum PeerMessageOrigination
{
    /// <summary>This node.</summary>
    Local,

    /// <summary>Another node.</summary>
    Remote,
}
#endif
