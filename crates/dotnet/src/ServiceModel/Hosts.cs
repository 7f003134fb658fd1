namespace PeerChannel.ServiceModel;

/// <summary>The open channels of one node, in the order in which they were opened.</summary>
internal sealed class Hosts
{
    private readonly List<Binding> bindings = [];

    public void Add(Binding binding)
    {
        lock (bindings)
        {
            bindings.Add(binding);
        }
    }

    public void Remove(Binding binding)
    {
        lock (bindings)
        {
            bindings.Remove(binding);
        }
    }

    public Route[] RoutesOf(object instance)
    {
        lock (bindings)
        {
            return [.. bindings.Where(it => ReferenceEquals(it.Receiver?.Instance, instance)).Select(it => it.Route)];
        }
    }
}
