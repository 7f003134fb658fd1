using System.Diagnostics;
using System.ServiceModel;
using System.Text.RegularExpressions;
using PeerChannel;
using PeerChannel.ServiceModel;

namespace Tests;

/// <summary>Tests of the last calls before a channel closes or its program exits.</summary>
internal static class ClosingTests
{
    /// <summary>The argument with which this program runs <see cref="SendAndExit"/>.</summary>
    internal const string ExitMode = "--send-and-exit";

    /// <summary>The argument with which this program runs <see cref="PublishAndExitAsync"/>.</summary>
    internal const string PlainExitMode = "--publish-and-exit";

    private const string Address = "net.p2p://test/chat";
    private const int Count = 14;

    public static async Task ProgramThatExitsWithoutClosingLosesNoCall(Scene scene)
    {
        Mesh seed = await scene.JoinAsync("seed");
        using Subscription inbox = await seed.Channel("chat").SubscribeAsync(new SubscribeOptions { Lossless = true });
        using Process sender = Child.StartSelf($"{ExitMode} {seed.LocalAddress}");
        for (int number = 0; number < Count; number++)
        {
            Check.That(await inbox.ReadAsync() is MeshMessage message && message.Text.Contains($">{number} "), $"call {number} arrives");
        }
        sender.WaitForExit();
        Check.Equal(sender.ExitCode, 0);
    }

    public static async Task ProgramThatExitsWithoutDisposingItsMeshLosesNoMessage(Scene scene)
    {
        Mesh seed = await scene.JoinAsync("seed");
        using Subscription inbox = await seed.Channel("chat").SubscribeAsync(new SubscribeOptions { Lossless = true });
        using Process publisher = Child.StartSelf($"{PlainExitMode} static:{seed.LocalAddress}");
        for (int number = 0; number < 4; number++)
        {
            Check.That(await inbox.ReadAsync() is MeshMessage, $"message {number} arrives");
        }
        string log = await publisher.StandardOutput.ReadToEndAsync();
        publisher.WaitForExit();
        Check.Equal((log, publisher.ExitCode), ("", 0));
    }

    public static async Task ProgramThatExitsAloneReportsItsMessagesToItsLog(Scene scene)
    {
        using Process publisher = Child.StartSelf($"{PlainExitMode} none");
        Check.That((await publisher.StandardOutput.ReadToEndAsync()).Contains("may not have reached"), "the handler gets the report");
        string[] warnings = (await publisher.StandardError.ReadToEndAsync()).Trim().Split('\n');
        Check.That(warnings.Length == 1 && warnings[0].Contains("may not have reached"), "stderr gets it too, once");
        publisher.WaitForExit();
        Check.Equal(publisher.ExitCode, 0);
    }

    public static async Task CloseWaitsForAMemberThatPauses(Scene scene)
    {
        foreach (bool pausesBeforeOpen in new[] { false, true })
        {
            using var member = new NativeMember();
            MeshOptions options = scene.Options("ann");
            options.Resolvers[0] = "static:" + await member.AddressAsync();
            var errors = new List<Exception>();
            PeerChannelFactory<IText> factory = scene.Own(new PeerChannelFactory<IText>(Address, options));
            factory.Error += (_, error) => errors.Add(error.GetException());
            IText proxy = factory.CreateChannel();
            var channel = (IClientChannel)proxy;
            if (!pausesBeforeOpen)
            {
                channel.Open();
                await channel.GetProperty<Mesh>().WaitMembersAsync();
            }
            var elapsed = Stopwatch.StartNew();
            Task paused = member.PauseAsync(TimeSpan.FromSeconds(pausesBeforeOpen ? 1.5 : 3.5));
            proxy.Put("last words");
            channel.Close(Scene.Deadline);
            await paused;
            // On a stalled machine, the pause may outlast the link or the search. The loss must then be reported.
            bool hasStalled = elapsed.Elapsed.TotalSeconds > (pausesBeforeOpen ? 4.5 : 6);
            Check.That(errors.Count == 0 ? await member.PrintsAsync("last words") : hasStalled, "the call arrives");
        }
    }

    public static async Task CloseDoesNotWaitForAMemberThatJoinedAfterTheCall(Scene scene)
    {
        var errors = new List<Exception>();
        PeerChannelFactory<IText> factory = scene.Own(new PeerChannelFactory<IText>(Address, scene.Options("ann")));
        factory.Error += (_, error) => errors.Add(error.GetException());
        IText proxy = factory.OpenChannel();
        var channel = (IClientChannel)proxy;
        proxy.Put("anybody?");
        await scene.JoinAsync("bob", options => options.Resolvers[0] = $"static:{channel.GetProperty<Mesh>().LocalAddress}");
        await Check.EventuallyAsync(() => channel.GetProperty<IOnlineStatus>().IsOnline);
        factory.Close(Timeout.InfiniteTimeSpan);
        Check.Equal(errors.Count, 0);
    }

    public static async Task LeaveTellsWhetherTheOutboxHasWhatNoMemberHas(Scene scene)
    {
        foreach (string? outbox in new[] { null, scene.Folder })
        {
            MeshOptions options = scene.Options("ann");
            options.Outbox = outbox;
            Mesh ann;
            using (var member = new NativeMember())
            {
                options.Resolvers[0] = "static:" + await member.AddressAsync();
                ann = scene.Own(await Mesh.JoinAsync("test", options));
                await ann.WaitMembersAsync();
            }
            await ann.Channel("c").PublishAsync("too late");
            Check.Equal((await Check.ThrowsAsync<LeaveException>(() => ann.LeaveAsync(TimeSpan.Zero))).IsStored, outbox is not null);
        }
    }

    internal static void SendAndExit(string seed)
    {
        var options = new MeshOptions { Open = true, Listen = "127.0.0.1:0", Resolvers = { $"static:{seed}" } };
        IText proxy = new PeerChannelFactory<IText>(Address, options).OpenChannel();
        ((IClientChannel)proxy).GetProperty<Mesh>().WaitMembersAsync().Wait();
        void Put(int number) => proxy.Put($"{number} ".PadRight(500_000));
        for (int number = 0; number < Count - 1; number++)
        {
            Put(number);
        }
        AppDomain.CurrentDomain.ProcessExit += (_, _) => Put(Count - 1);
    }

    internal static async Task PublishAndExitAsync(string resolver)
    {
        MeshLog.SetHandler((_, _, message) =>
        {
            Console.WriteLine(message);
            // Like a handler that needs the thread that is exiting.
            Thread.Sleep(Timeout.Infinite);
        });
        Mesh mesh = await Mesh.JoinAsync("test", new MeshOptions { Open = true, Listen = "127.0.0.1:0", Resolvers = { resolver } });
        if (resolver != "none")
        {
            await mesh.WaitMembersAsync();
        }
        Task PublishAsync() => mesh.Channel("chat").PublishAsync(new byte[500_000]);
        await Task.WhenAll(PublishAsync(), PublishAsync(), PublishAsync());
        AppDomain.CurrentDomain.ProcessExit += (_, _) => PublishAsync();
    }

    private sealed class NativeMember : IDisposable
    {
        private readonly Process process = Process.Start(new ProcessStartInfo(
            Environment.GetEnvironmentVariable("NATIVE_MEMBER")!, "node test --open --json --listen 127.0.0.1:0 --resolver none")
        {
            UseShellExecute = false,
            RedirectStandardInput = true,
            RedirectStandardOutput = true,
        })!;

        public async Task<string> AddressAsync() => Regex.Match((await process.StandardOutput.ReadLineAsync())!, @"127\.0\.0\.1:\d+").Value;

        /// <summary>The process has got its signal to stop when this returns its task.</summary>
        public async Task PauseAsync(TimeSpan time)
        {
            Signal("STOP");
            await Task.Delay(time);
            Signal("CONT");
        }

        public async Task<bool> PrintsAsync(string text)
        {
            while (await process.StandardOutput.ReadLineAsync() is { } line)
            {
                if (line.Contains(text))
                {
                    return true;
                }
            }
            return false;
        }

        public void Dispose()
        {
            process.Kill();
            process.WaitForExit();
            process.Dispose();
        }

        private void Signal(string name)
        {
            using Process kill = Process.Start("sh", $"-c \"kill -{name} {process.Id}\"");
            kill.WaitForExit();
        }
    }
}
