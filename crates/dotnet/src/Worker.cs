using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>Passes a consumer group's jobs to a handler. The library limits how many run at once.</summary>
internal static class Worker
{
    public static async Task RunAsync(
        Node node,
        (JsonObject Command, Action<Report>? OnReport) group,
        Func<Job, CancellationToken, Task> handler,
        CancellationToken cancellationToken)
    {
        using Call worker = node.Start("consume", group.Command);
        await node.WaitAsync(worker, [], CancellationToken.None).ConfigureAwait(false);
        // Closing ends the wait for a job. Canceling that wait could fail a job that has just arrived.
        var closing = new Lazy<Task>(() => node.RunAsync("closeWorker", worker.Id, null, CancellationToken.None));
        using CancellationTokenRegistration stop = cancellationToken.Register(() => _ = closing.Value);
        while (true)
        {
            (Call call, Reply reply) = await node.CreateAsync("nextJob", worker.Id, null, CancellationToken.None).ConfigureAwait(false);
            var item = (JsonObject?)reply.Value;
            if (item is not null && item.TryGetValue("job", out object? head))
            {
                var job = new Job((JsonObject)head!, reply.Payload);
                _ = Task.Run(() => RunJobAsync(call, () => handler(job, cancellationToken), cancellationToken), CancellationToken.None);
                continue;
            }
            call.Dispose();
            if (item is null)
            {
                break;
            }
            Notify(group.OnReport, new Report((JsonObject)item["report"]!));
        }
        await closing.Value.ConfigureAwait(false);
    }

    private static void Notify(Action<Report>? handler, Report report)
    {
        try
        {
            (handler ?? (it => MeshLog.Warn(it.Description)))(report);
        }
        catch (Exception error)
        {
            MeshLog.Warn($"the handler of a group's report failed: {error}");
        }
    }

    private static async Task RunJobAsync(Call job, Func<Task> handle, CancellationToken cancellationToken)
    {
        using (job)
        {
            object verdict = "ack";
            try
            {
                await handle().ConfigureAwait(false);
            }
            catch (Exception error)
            {
                string reason = Errors.Reason(error);
                verdict = error switch
                {
                    OperationCanceledException when cancellationToken.IsCancellationRequested => "release",
                    RejectJobException => new JsonObject { ["reject"] = reason },
                    RetryJobException retry => new JsonObject { ["retryAfter"] = new object[] { retry.Delay, reason } },
                    _ => new JsonObject { ["fail"] = reason },
                };
            }
            try
            {
                await job.Node.RunAsync("finishJob", new[] { job.Id, verdict }, null, CancellationToken.None).ConfigureAwait(false);
            }
            catch (MeshClosedException)
            {
                // The worker's own task reports this.
            }
        }
    }
}
