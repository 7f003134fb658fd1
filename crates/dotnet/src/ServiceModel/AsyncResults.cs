namespace PeerChannel.ServiceModel;

/// <summary>The pattern of WCF's <c>Begin</c> and <c>End</c> methods, on tasks.</summary>
internal static class AsyncResults
{
    /// <param name="action">Runs on the thread pool.</param>
    /// <param name="arguments">Those of the <c>Begin</c> method, which end with a callback and a state.</param>
    public static IAsyncResult Begin(Action action, object?[] arguments)
    {
        var callback = (AsyncCallback?)arguments[arguments.Length - 2];
        Task task = Task.Factory.StartNew(_ => action(), arguments[arguments.Length - 1], default, TaskCreationOptions.None, TaskScheduler.Default);
        if (callback is not null)
        {
            task.ConfigureAwait(false).GetAwaiter().OnCompleted(() => callback(task));
        }
        return task;
    }

    public static void End(object? result)
    {
        Task task = result as Task ?? throw new ArgumentException("it is not the result of a Begin method", nameof(result));
        task.GetAwaiter().GetResult();
    }
}
