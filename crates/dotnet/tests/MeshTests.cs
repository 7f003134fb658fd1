using System.Globalization;
using System.Text;
using PeerChannel;

namespace Tests;

internal static class MeshTests
{
    public static async Task MessagesArriveInOrderWithTheirAttributes(Scene scene)
    {
        Mesh ann = await scene.JoinAsync("ann");
        Mesh bob = await scene.JoinAsync("bob \"é\" \\");
        using Subscription inbox = await ann.SubscribeMatchingAsync("orders/#", new SubscribeOptions { Lossless = true });
        MeshChannel orders = bob.Channel("orders/tea");
        // These exceed the publisher's window, so some calls wait while others are made.
        Task[] sent = [.. Enumerable.Range(0, 300).Select(number => orders.PublishAsync(Number(number).PadRight(number % 2 * 100_000)))];
        for (int number = 0; number < sent.Length; number++)
        {
            Check.Equal((await NextAsync(inbox)).Text.TrimEnd(), Number(number));
        }
        await Task.WhenAll(sent);

        const string Awkward = "a \"b\" \\u0041 ü 🍵";
        using Receipt receipt = await orders.PublishWithReceiptAsync("", new PublishOptions { Key = "k\0\n", Id = "7", Headers = { ["note"] = Awkward } });
        await receipt.WaitCommittedAsync();
        (int members, int of) = await receipt.WaitDeliveredAsync(Scene.Deadline);
        Check.That(members == of && members > 0, "every member has it");
        MeshMessage message = await NextAsync(inbox);
        Check.Equal((message.Channel, message.Sender, message.SenderName), ("orders/tea", bob.NodeId, bob.Name));
        Check.Equal((message.Key, message.Id, message.Headers.Single().Value, message.Sequence), ("k\0\n", "7", Awkward, 301L));
    }

#if !NET
    public static async Task UnloadingAnAppDomainClosesItsNodes(Scene scene)
    {
        AppDomain domain = AppDomain.CreateDomain("application", null, AppDomain.CurrentDomain.SetupInformation);
        domain.SetData("store", scene.Folder);
        domain.DoCallBack(JoinAndForget);
        await Check.ThrowsAsync<JoinException>(() => JoinWithStoreAsync(scene.Folder));
        AppDomain.Unload(domain);
        scene.Own(await JoinWithStoreAsync(scene.Folder));
    }

    private static void JoinAndForget() => JoinWithStoreAsync((string)AppDomain.CurrentDomain.GetData("store")).Wait();

    private static Task<Mesh> JoinWithStoreAsync(string store) =>
        Mesh.JoinAsync("test", new MeshOptions { Open = true, Listen = "127.0.0.1:0", Resolvers = { "none" }, Store = store });
#endif

    public static async Task StoreKeepsHistoryAndLatestValuesAcrossARestart(Scene scene)
    {
        MeshOptions options = scene.Options("archive");
        options.Store = scene.Folder;
        options.Keep.Add(new KeepRule("prices") { MaxAge = TimeSpan.FromDays(1) });
        options.Standalone = true;
        string? cursor;
        using (Mesh first = await Mesh.JoinAsync("test", options))
        {
            MeshChannel prices = first.Channel("prices");
            await prices.PublishAsync("1", new PublishOptions { Key = "tea" });
            await prices.PublishAsync("2", new PublishOptions { Key = "milk" });
            await prices.DeleteAsync("milk");
            using Receipt last = await prices.PublishWithReceiptAsync("3", new PublishOptions { Key = "tea" });
            await last.WaitStoredAsync(1, Scene.Deadline);
            using Subscription inbox = await prices.SubscribeAsync(new SubscribeOptions { History = History.Last(10), TrackCursor = true });
            Check.Equal((await NextAsync(inbox)).Text, "1");
            cursor = inbox.Cursor;
        }
        using Mesh second = await Mesh.JoinAsync("test", options);
        async Task<string> HistoryAsync(SubscribeOptions from)
        {
            using Subscription inbox = await second.Channel("prices").SubscribeAsync(from);
            return string.Join(" ", (await inbox.ReadHistoryAsync()).Select(item => item is MeshMessage it ? $"{it.Key}={it.Text}" : $"{item}"));
        }
        Check.Equal(await HistoryAsync(new SubscribeOptions { Cursor = cursor }), "milk=2 milk= tea=3");
        Check.Equal(await HistoryAsync(new SubscribeOptions { History = History.Latest }), "tea=3");
    }

    public static async Task OverflowIsReportedWithItsCount(Scene scene)
    {
        Mesh ann = await scene.JoinAsync("ann", options => options.QueueItems = 4);
        Mesh bob = await scene.JoinAsync("bob");
        using Subscription inbox = await ann.Channel("c").SubscribeAsync();
        for (int number = 0; number < 49; number++)
        {
            await bob.Channel("c").PublishAsync("x");
        }
        using Receipt last = await bob.Channel("c").PublishWithReceiptAsync("x");
        await last.WaitDeliveredAsync(Scene.Deadline);
        long received = 0;
        long lost = 0;
        while (received + lost < 50)
        {
            Incoming? item = await inbox.ReadAsync();
            received += item is MeshMessage ? 1 : 0;
            lost += item is Report { Type: "lagged", Count: { } count } ? count : 0;
        }
        Check.That(lost > 0 && received + lost == 50, $"{received} received and {lost} lost are 50");
    }

    public static async Task CanceledReadLosesNothingAndDisposalEndsARead(Scene scene)
    {
        Mesh ann = await scene.JoinAsync("ann", options => options.Echo = options.Standalone = true);
        Subscription inbox = await ann.Channel("c").SubscribeAsync();
        using var soon = new CancellationTokenSource(50);
        await Check.ThrowsAsync<OperationCanceledException>(() => inbox.ReadAsync(soon.Token));
        await ann.Channel("c").PublishAsync("kept");
        Check.Equal((await NextAsync(inbox)).Text, "kept");
        Task<Incoming?> waiting = inbox.ReadAsync();
        await Check.ThrowsAsync<InvalidOperationException>(() => inbox.ReadAsync(), "another task");
        inbox.Dispose();
        Check.Equal(await waiting, null);

        waiting = (await ann.Channel("c").SubscribeAsync()).ReadAsync();
        Task online = ann.WaitOnlineAsync();
        ann.Dispose();
        Check.Equal(await waiting, null);
        await Check.ThrowsAsync<MeshClosedException>(() => online);
        await Check.ThrowsAsync<MeshClosedException>(() => ann.Channel("c").PublishAsync("late"));
    }

    public static async Task MembersAndTheirChangesAreVisible(Scene scene)
    {
        Mesh ann = await scene.JoinAsync("ann");
        await ann.SetMetadataAsync([1, 2]);
        var departures = new Inbox<string>();
        ann.Changed += (_, change) =>
        {
            if (change.Type == "member_down")
            {
                departures.Add($"{change.Name} {change.Reason}");
            }
        };
        Mesh bob = await scene.JoinAsync("bob");
        await ann.WaitOnlineAsync();
        Member Seen() => bob.GetMembersAsync().Result.Single(member => !member.IsOwn);
        Check.Equal((Seen().Name, Seen().NodeId), ("ann", ann.NodeId));
        await Check.EventuallyAsync(() => Seen().Metadata.Length == 2);
        await bob.LeaveAsync(Scene.Deadline);
        Check.Equal(await departures.NextAsync(), "bob left");
        await Check.EventuallyAsync(() => !ann.IsOnline);
    }

    public static async Task RequestGetsAReplyOrTheHandlersError(Scene scene)
    {
        Mesh ann = await scene.JoinAsync("ann");
        using var stop = new CancellationTokenSource();
        Task serving = ann.Channel("double").ServeAsync(
            (request, _) => Task.FromResult(Encoding.UTF8.GetBytes(request.Text == "bad" ? throw new FormatException("not that") : request.Text + request.Text)),
            cancellationToken: stop.Token);
        MeshChannel channel = (await scene.JoinAsync("bob")).Channel("double");
        var options = new RequestOptions { Timeout = Scene.Deadline };
        MemberMessage reply = await channel.RequestAsync("ab", options);
        Check.Equal((reply.Text, reply.Sender), ("abab", ann.NodeId));
        await Check.ThrowsAsync<RequestException>(() => channel.RequestAsync("bad", options), "not that");
        stop.Cancel();
        await serving;
    }

    public static async Task ServerThatStopsAnswersTheRequestsThatItIsHandling(Scene scene)
    {
        Mesh ann = await scene.JoinAsync("ann");
        using var stop = new CancellationTokenSource();
        Task serving = ann.Channel("slow").ServeAsync(
            async (request, token) =>
            {
                stop.Cancel();
                await Task.Delay(100, token);
                return request.Payload;
            },
            cancellationToken: stop.Token);
        MeshChannel channel = (await scene.JoinAsync("bob")).Channel("slow");
        Check.Equal((await channel.RequestAsync("tea", new RequestOptions { Timeout = Scene.Deadline })).Text, "tea");
        await serving;
    }

    public static async Task WrongPasswordFailsTheWaitAndATicketAdmits(Scene scene)
    {
        static void Secure(MeshOptions options, string? password)
        {
            options.Open = false;
            options.Password = password;
        }
        Mesh ann = await scene.JoinAsync("ann", options => Secure(options, "violet anchor tundra pickle orbit lamp"));
        MeshOptions wrong = scene.Options("eve");
        Secure(wrong, "maple window quartz ribbon falcon drum");
        Mesh eve = scene.Own(await Mesh.JoinAsync("test", wrong));
        Check.Equal((await Check.ThrowsAsync<JoinException>(() => eve.WaitOnlineAsync())).Code, "credential");
        Task again = eve.WaitOnlineAsync();
        Check.That(!again.IsCompleted, "one refusal fails one wait");
        eve.Dispose();

        string ticket = await ann.AdmitByTicketAsync(TimeSpan.FromHours(1));
        Task<Mesh> JoinWithTicketAsync() => Mesh.JoinAsync(ticket, new MeshOptions { Listen = "127.0.0.1:0", Resolvers = { "none" } });
        await scene.Own(await JoinWithTicketAsync()).WaitOnlineAsync();
        await ann.RevokeTicketAsync(ticket);
        Mesh late = scene.Own(await JoinWithTicketAsync());
        Check.Equal((await Check.ThrowsAsync<JoinException>(() => late.WaitOnlineAsync())).Code, "ticket");
        string addresses = await ann.InviteAsync();
        Check.Equal((await Check.ThrowsAsync<JoinException>(() => Mesh.JoinAsync(addresses, new MeshOptions()))).Code, "credential");
    }

    public static async Task GroupRetriesRejectsAndResumes(Scene scene)
    {
        Mesh ann = await scene.JoinAsync("ann", options =>
        {
            options.Store = scene.Folder;
            options.Standalone = true;
        });
        MeshChannel jobs = ann.Channel("jobs");
        foreach (string name in "good flaky bad".Split(' '))
        {
            await jobs.PublishAsync(name);
        }
        var runs = new List<string>();
        var reports = new List<string>();
        var group = new GroupOptions("g") { UntilCaughtUp = true, OnReport = report => reports.Add(report.Type) };
        await jobs.ConsumeAsync(group, (job, _) =>
        {
            runs.Add($"{job.Message.Text}{job.Attempt}");
            return (job.Message.Text, job.Attempt) switch
            {
                ("flaky", 1) => throw new RetryJobException(TimeSpan.Zero, "again"),
                ("bad", _) => throw new RejectJobException("never"),
                _ => Task.CompletedTask,
            };
        });
        Check.Equal(string.Join(" ", runs.OrderBy(run => run)), "bad1 flaky1 flaky2 good1");
        Check.That(reports.Contains("dead_letter"), "the dead letter is reported");

        // A job that a shutdown interrupts does not lose an attempt.
        await jobs.PublishAsync("slow");
        for (int run = 0; run < 2; run++)
        {
            using var stop = new CancellationTokenSource();
            var seen = new Inbox<string>();
            Task worker = jobs.ConsumeAsync(new GroupOptions("g"), (job, token) =>
            {
                seen.Add($"{job.Message.Text}{job.Attempt}");
                return Task.Delay(Timeout.Infinite, token);
            }, stop.Token);
            Check.Equal(await seen.NextAsync(), "slow1");
            stop.Cancel();
            await worker;
        }
    }

    public static async Task ErrorsHaveTypesAndNameTheirCause(Scene scene)
    {
        await Check.ThrowsAsync<JoinException>(() => scene.JoinAsync("x", options => options.Open = false), "credential");
        await Check.ThrowsAsync<ArgumentException>(() => scene.JoinAsync("x", options => options.Listen = "nonsense"), "nonsense");
        Mesh ann = await scene.JoinAsync("ann");
        await Check.ThrowsAsync<ArgumentException>(() => ann.Channel("").PublishAsync("x"));
        await Check.ThrowsAsync<ArgumentException>(() => ann.Channel("c").SubscribeAsync(new SubscribeOptions { Cursor = "junk" }));
        await Check.ThrowsAsync<GroupException>(() => ann.Channel("c").ConsumeAsync(new GroupOptions("a/b"), (_, _) => Task.CompletedTask));
        Check.Equal((await Check.ThrowsAsync<PublishException>(() => ann.Channel("c").PublishAsync(new byte[2 << 20]))).Code, "too_large");
        await ann.Channel("c").PublishAsync("nobody has this");
        Check.Equal((await Check.ThrowsAsync<LeaveException>(() => ann.LeaveAsync(TimeSpan.Zero))).Uncommitted, 1);
    }

    private static string Number(int number) => number.ToString(CultureInfo.InvariantCulture);

    private static async Task<MeshMessage> NextAsync(Subscription inbox)
    {
        Incoming? item = await inbox.ReadAsync();
        return item as MeshMessage ?? throw new InvalidOperationException($"expected a message, not {item}");
    }
}
