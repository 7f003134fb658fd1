using System.Reflection;
#if NET
using System.Collections.Concurrent;
using System.Reflection.Emit;
using System.Runtime.CompilerServices;
#else
using System.Runtime.Remoting;
using System.Runtime.Remoting.Messaging;
using System.Runtime.Remoting.Proxies;
#endif

namespace PeerChannel.ServiceModel;

/// <summary>Implements an interface at run time, with a function that gets every call. It can also be cast to a second one.</summary>
internal static class Proxy
{
#if NET
    private static readonly ConcurrentDictionary<Type, Type> Combined = new();

    public static object Create(Type first, Type? second, Func<MethodInfo, object?[], object?> handle)
    {
        Type type = second is null || second.IsAssignableFrom(first) ? first : Combined.GetOrAdd(first, _ => Combine(first, second));
        var proxy = (Forwarder)DispatchProxy.Create(type, typeof(Forwarder));
        proxy.Handle = handle;
        return proxy;
    }

    private static Type Combine(Type first, Type second)
    {
        Type[] bases = [.. new[] { first, second }.SelectMany(type => type.GetInterfaces().Prepend(type)).Distinct()];
        ConstructorInfo allowInternal = typeof(IgnoresAccessChecksToAttribute).GetConstructors()[0];
        var assembly = AssemblyBuilder.DefineDynamicAssembly(
            new AssemblyName("PeerChannel.Proxy" + Guid.NewGuid().ToString("N")),
            AssemblyBuilderAccess.Run,
            bases.Select(type => new CustomAttributeBuilder(allowInternal, [type.Assembly.GetName().Name])));
        const TypeAttributes Interface = TypeAttributes.Public | TypeAttributes.Interface | TypeAttributes.Abstract;
        return assembly.DefineDynamicModule("Proxy").DefineType("Channel", Interface, null, bases).CreateType();
    }

#pragma warning disable CA1852 // DispatchProxy derives from it.
    private class Forwarder : DispatchProxy
#pragma warning restore CA1852
    {
        public Func<MethodInfo, object?[], object?>? Handle { get; set; }

        protected override object? Invoke(MethodInfo? targetMethod, object?[]? args) => Handle!(targetMethod!, args ?? []);
    }
#else
    public static object Create(Type first, Type? second, Func<MethodInfo, object?[], object?> handle) =>
        new Forwarder(first, second, handle).GetTransparentProxy();

    private sealed class Forwarder(Type first, Type? second, Func<MethodInfo, object?[], object?> handle) : RealProxy(first), IRemotingTypeInfo
    {
        public string TypeName { get; set; } = "Channel";

        public bool CanCastTo(Type fromType, object o) => fromType.IsAssignableFrom(GetProxiedType()) || fromType.IsAssignableFrom(second);

        public override IMessage Invoke(IMessage message)
        {
            var call = (IMethodCallMessage)message;
            try
            {
                var method = (MethodInfo)call.MethodBase;
                object? result = method.DeclaringType == typeof(object) ? InvokeOnObject(method, call.Args) : handle(method, call.Args);
                return new ReturnMessage(result, null, 0, call.LogicalCallContext, call);
            }
            catch (Exception error)
            {
                return new ReturnMessage(error, call);
            }
        }

        private object InvokeOnObject(MethodInfo method, object?[] arguments) => method.Name switch
        {
            nameof(Equals) => ReferenceEquals(GetTransparentProxy(), arguments[0]),
            nameof(GetHashCode) => GetHashCode(),
            nameof(GetType) => GetProxiedType(),
            _ => GetProxiedType().ToString(),
        };
    }
#endif
}
