using System.Collections.Concurrent;
using PeerChannel;

namespace Tests;

/// <summary>Tests of the log's handler.</summary>
internal static class LogTests
{
    public static async Task HandlerGetsTheRecordsOfTheLibraryAndThePackageAndMayThrow(Scene scene)
    {
        var records = new ConcurrentQueue<(MeshLogLevel Level, string Category, string Message)>();
        MeshLog.SetHandler(
            (level, category, message) =>
            {
                records.Enqueue((level, category, message));
                Check.That(records.Count > 1, "the first record fails");
            },
            MeshLogLevel.Information);
        try
        {
            GC.Collect();
            Mesh ann = await scene.JoinAsync("ann");
            ann.Changed += (_, _) => throw new FormatException("two\nlines");
            await scene.JoinAsync("bob");
            await Check.EventuallyAsync(() => records.Any(it => it.Level == MeshLogLevel.Information && it.Message.Contains("joined")));
            await Check.EventuallyAsync(() => records.Any(it => it.Level == MeshLogLevel.Warning && it.Message.Contains("two lines")));
        }
        finally
        {
            MeshLog.SetHandler(null);
        }
        Check.That(records.All(it => it.Level >= MeshLogLevel.Information && it.Category.StartsWith("peerchannel", StringComparison.Ordinal)), "all fit");
    }

#if !NET
    public static async Task UnloadingAnAppDomainRemovesItsHandler(Scene scene)
    {
        AppDomain domain = AppDomain.CreateDomain("application", null, AppDomain.CurrentDomain.SetupInformation);
        domain.DoCallBack(SetHandler);
        AppDomain.Unload(domain);
        // The library logs these joins, which would call into the unloaded domain.
        await scene.JoinAsync("ann");
        await scene.JoinAsync("bob");
    }

    private static void SetHandler() => MeshLog.SetHandler((_, _, _) => { }, MeshLogLevel.Debug);
#endif
}
