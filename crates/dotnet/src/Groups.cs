using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>The options of a worker. Give all workers of a group the same, apart from the concurrency.</summary>
/// <param name="name">The group's name. Workers with the same name and channel share its messages.</param>
public sealed class GroupOptions(string name)
{
    /// <summary>The number of jobs that this worker runs at once. The default is 1.</summary>
    public int? Concurrency { get; set; }

    /// <summary>The number of failed attempts after which a job becomes a dead letter.</summary>
    public int? Attempts { get; set; }

    /// <summary>The delay before the first retry, which doubles for each further one.</summary>
    public TimeSpan? Backoff { get; set; }

    /// <summary>The channel for dead letters, instead of the group's own.</summary>
    public string? DeadLetters { get; set; }

    /// <summary>A new group skips messages that are older than this. The default is to skip none.</summary>
    public TimeSpan? Since { get; set; }

    /// <summary>Stops the worker when no job is left.</summary>
    public bool UntilCaughtUp { get; set; }

    /// <summary>Waits for an archive before it takes jobs, or with <see cref="UntilCaughtUp"/> fails without one.</summary>
    public bool RequireArchive { get; set; }

    /// <summary>Receives the group's losses, dead letters and warnings. The default logs them.</summary>
    public Action<Report>? OnReport { get; set; }

    internal (JsonObject Command, Action<Report>? OnReport) For(JsonObject selection)
    {
        selection["group"] = name;
        selection["concurrency"] = Concurrency;
        selection["attempts"] = Attempts;
        selection["backoff"] = Backoff;
        selection["deadLetters"] = DeadLetters;
        selection["untilCaughtUp"] = UntilCaughtUp;
        selection["requireArchive"] = RequireArchive;
        if (Since is { } age)
        {
            selection["start"] = age == TimeSpan.Zero ? "new" : new JsonObject { ["age"] = age };
        }
        return (selection, OnReport);
    }
}

/// <summary>A message that a consumer group has given to this worker.</summary>
public sealed class Job
{
    internal Job(JsonObject head, byte[] payload)
    {
        Attempt = (int)head.Integer("attempt");
        Message = new MeshMessage
        {
            Channel = head.Text("channel"),
            Sender = head.Text("sender"),
            SenderName = head.Text("senderName"),
            Epoch = head.Integer("epoch"),
            Sequence = head.Integer("sequence"),
            PublishedMs = head.Integer("published"),
            KeyBytes = head.Bytes("key"),
            Id = head.OptionalText("id"),
            Headers = BatchReader.Headers(head["headers"]),
            Payload = payload,
        };
    }

    /// <summary>The message.</summary>
    public MeshMessage Message { get; }

    /// <summary>The number of this attempt, starting at 1.</summary>
    public int Attempt { get; }
}

/// <summary>A job's handler throws this to make the job a dead letter without further attempts.</summary>
/// <param name="reason">The reason, which the dead letter keeps.</param>
public sealed class RejectJobException(string reason) : Exception(reason);

/// <summary>A job's handler throws this to fail an attempt, and to choose the delay before the next.</summary>
/// <param name="delay">The delay.</param>
/// <param name="reason">Why this attempt failed.</param>
public sealed class RetryJobException(TimeSpan delay, string reason) : Exception(reason)
{
    /// <summary>The delay before the next attempt.</summary>
    public TimeSpan Delay { get; } = delay < TimeSpan.Zero ? TimeSpan.Zero : delay;
}
