namespace PeerChannel.ServiceModel;

/// <summary>Lets the channels that a program has not closed send their last calls when it exits.</summary>
/// <remarks>They stay open, because the program's own handlers of that event may yet use them.</remarks>
internal static class ExitFlush
{
    private static readonly HashSet<ContractChannel> Open = [];

    static ExitFlush() => AppDomain.CurrentDomain.ProcessExit += (_, _) => Run();

    /// <summary>Once this is true, nothing waits for a further call unless its caller does.</summary>
    public static bool HasBegun { get; private set; }

    public static void Add(ContractChannel channel)
    {
        lock (Open)
        {
            Open.Add(channel);
        }
    }

    public static void Remove(ContractChannel channel)
    {
        lock (Open)
        {
            Open.Remove(channel);
        }
    }

    private static void Run()
    {
        ContractChannel[] channels;
        lock (Open)
        {
            HasBegun = true;
            channels = [.. Open];
        }
        Task.WaitAll([.. channels.Select(channel => channel.FlushAtExitAsync())]);
    }
}
