#if NET
namespace System.ServiceModel;

/// <summary>Tells whether a channel has a neighbor. WCF's packages for .NET lack this interface of .NET Framework.</summary>
public interface IOnlineStatus
{
    /// <summary>Raised when the node gets its first neighbor.</summary>
    event EventHandler Online;

    /// <summary>Raised when the node loses its last neighbor.</summary>
    event EventHandler Offline;

    /// <summary>Whether the node has a neighbor.</summary>
    bool IsOnline { get; }
}
#endif
