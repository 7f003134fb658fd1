#if NET
namespace System.ServiceModel;

/// <summary>
/// Marks an instance's class, as on .NET Framework. WCF's packages for .NET lack it. Only
/// <see cref="UseSynchronizationContext"/> has an effect: one instance gets all calls, one at a time.
/// </summary>
[AttributeUsage(AttributeTargets.Class)]
public sealed class ServiceBehaviorAttribute : Attribute
{
    /// <summary>Whether calls run on the synchronization context that opened the channel. The default is true.</summary>
    public bool UseSynchronizationContext { get; set; } = true;

    /// <summary>It has no effect.</summary>
    public InstanceContextMode InstanceContextMode { get; set; }

    /// <summary>A value of WCF's <c>ConcurrencyMode</c>, from a package that this one does not need. It has no effect.</summary>
    public object? ConcurrencyMode { get; set; }

    /// <summary>It has no effect.</summary>
    public bool IncludeExceptionDetailInFaults { get; set; }

    /// <summary>It has no effect.</summary>
    public string? Name { get; set; }

    /// <summary>It has no effect.</summary>
    public string? Namespace { get; set; }
}

/// <summary>The lifetimes of an instance on .NET Framework. Here, each is like <see cref="Single"/>.</summary>
public enum InstanceContextMode
{
    /// <summary>An instance for each session.</summary>
    PerSession,

    /// <summary>An instance for each call.</summary>
    PerCall,

#pragma warning disable CA1720 // It is WCF's name.
    /// <summary>One instance for all calls.</summary>
    Single,
#pragma warning restore CA1720
}
#endif
