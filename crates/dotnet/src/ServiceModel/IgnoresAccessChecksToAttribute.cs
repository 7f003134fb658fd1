#if NET
namespace System.Runtime.CompilerServices;

/// <summary>Lets a generated interface extend a contract that is not public. The runtime finds it by its name.</summary>
[AttributeUsage(AttributeTargets.Assembly, AllowMultiple = true)]
internal sealed class IgnoresAccessChecksToAttribute(string assemblyName) : Attribute
{
    public string AssemblyName => assemblyName;
}
#endif
