using PeerChannel;

namespace Tests;

/// <summary>The nodes and files of one test. The first node is the resolver of the others.</summary>
internal sealed class Scene : IDisposable
{
    /// <summary>A limit for hangs, not for speed.</summary>
    public static readonly TimeSpan Deadline = TimeSpan.FromMinutes(5);

    private readonly List<IDisposable> owned = [];
    private string? firstAddress;

    public string Folder { get; } = Directory.CreateDirectory(Path.Combine(Path.GetTempPath(), Path.GetRandomFileName())).FullName;

    public MeshOptions Options(string name) => new()
    {
        Name = name,
        Open = true,
        Listen = "127.0.0.1:0",
        Resolvers = { firstAddress is null ? "none" : $"static:{firstAddress}" },
    };

    public async Task<Mesh> JoinAsync(string name, Action<MeshOptions>? configure = null)
    {
        MeshOptions options = Options(name);
        configure?.Invoke(options);
        Mesh mesh = Own(await Mesh.JoinAsync("test", options));
        if (firstAddress is not null)
        {
            await mesh.WaitMembersAsync();
        }
        firstAddress ??= mesh.LocalAddress;
        return mesh;
    }

    public T Own<T>(T item) where T : IDisposable
    {
        owned.Add(item);
        return item;
    }

    public void Dispose()
    {
        Task.WaitAll([.. owned.Select(item => Task.Factory.StartNew(item.Dispose, TaskCreationOptions.LongRunning))]);
        Directory.Delete(Folder, recursive: true);
    }
}

/// <summary>A queue for what handlers receive.</summary>
internal sealed class Inbox<T>
{
    private readonly System.Collections.Concurrent.ConcurrentQueue<T> items = new();

    public void Add(T item) => items.Enqueue(item);

    public async Task<T> NextAsync()
    {
        T? item = default;
        await Check.EventuallyAsync(() => items.TryDequeue(out item));
        return item!;
    }
}

internal static class Check
{
    public static void That(bool holds, string what)
    {
        if (!holds)
        {
            throw new InvalidOperationException($"expected that {what}");
        }
    }

    public static void Equal<T>(T actual, T expected) => That(Equals(actual, expected), $"{actual} is {expected}");

    public static async Task<T> ThrowsAsync<T>(Func<Task> action, string text = "") where T : Exception
    {
        try
        {
            await action();
        }
        catch (T error)
        {
            That(error.Message.Contains(text), $"\"{error.Message}\" mentions {text}");
            return error;
        }
        throw new InvalidOperationException($"expected {typeof(T)}");
    }

    public static async Task EventuallyAsync(Func<bool> holds)
    {
        using var deadline = new CancellationTokenSource(Scene.Deadline);
        while (!holds())
        {
            await Task.Delay(5, deadline.Token);
        }
    }
}
