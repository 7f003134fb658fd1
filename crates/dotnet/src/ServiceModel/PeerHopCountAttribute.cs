#if NET
namespace System.ServiceModel;

/// <summary>Marks the hop count of a message contract. WCF's packages for .NET lack this attribute of .NET Framework.</summary>
[AttributeUsage(AttributeTargets.Field | AttributeTargets.Property)]
public sealed class PeerHopCountAttribute : Attribute;
#endif
