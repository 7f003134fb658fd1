namespace PeerChannel.Interop;

/// <summary>What happens to the open nodes and to the log when the process exits, or its application domain is unloaded.</summary>
internal static class Shutdown
{
    private static readonly HashSet<Node> Open = [];
    private static int isWatching;

    /// <summary>Once this is true, nothing waits for a further message unless its publisher does.</summary>
    public static bool HasBegun { get; private set; }

    public static void Watch()
    {
        if (Interlocked.Exchange(ref isWatching, 1) == 0)
        {
            AppDomain.CurrentDomain.ProcessExit += OnProcessExit;
#if !NET
            AppDomain.CurrentDomain.DomainUnload += OnDomainUnload;
#endif
        }
    }

    public static void Add(Node node)
    {
        Watch();
        lock (Open)
        {
            Open.Add(node);
        }
    }

    public static void Remove(Node node)
    {
        lock (Open)
        {
            Open.Remove(node);
        }
    }

    /// <summary>The nodes stay open, because the program's own handlers of this event may yet use them.</summary>
    private static void OnProcessExit(object? sender, EventArgs arguments)
    {
        FlushAll();
        _ = Task.Run(MeshLog.Detach).Wait(MeshLog.ExitTimeout);
    }

#if !NET
    /// <summary>A node would outlive the application when IIS restarts it, and keep its port and its store.</summary>
    private static void OnDomainUnload(object sender, EventArgs arguments)
    {
        foreach (Node node in FlushAll())
        {
            node.Dispose();
        }
        // Without a timeout, because the process goes on, and a call into the unloaded domain would end it.
        MeshLog.Detach();
    }
#endif

    private static Node[] FlushAll()
    {
        Node[] nodes;
        lock (Open)
        {
            HasBegun = true;
            nodes = [.. Open];
        }
        Task.WaitAll([.. nodes.Select(node => node.ExitFlush.RunAsync())]);
        return nodes;
    }
}
