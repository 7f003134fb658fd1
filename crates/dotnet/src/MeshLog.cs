using System.Runtime.InteropServices;
using System.Text;
using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>The severity of a log record. The values are those of <c>Microsoft.Extensions.Logging.LogLevel</c>.</summary>
public enum MeshLogLevel
{
    /// <summary>Single messages.</summary>
    Trace,

    /// <summary>Changes of links.</summary>
    Debug,

    /// <summary>Joining and leaving.</summary>
    Information,

    /// <summary>Something that a person should look at.</summary>
    Warning,

    /// <summary>A failure that a node does not survive.</summary>
    Error,
}

/// <summary>Receives one record of the log. Any thread may call it, and its exceptions are written to stderr.</summary>
/// <param name="level">The record's severity.</param>
/// <param name="category">The module that wrote it, whose name begins with <c>peerchannel</c>.</param>
/// <param name="message">One line of text.</param>
public delegate void MeshLogHandler(MeshLogLevel level, string category, string message);

/// <summary>The log of all nodes in this process, which goes to stderr unless it has a handler.</summary>
public static class MeshLog
{
    private const string Category = "peerchannel_dotnet";

    /// <summary>How long the handler has for its last records. It may be waiting for the thread that exits.</summary>
    internal static readonly TimeSpan ExitTimeout = TimeSpan.FromSeconds(2);

    /// <summary>The library has only a pointer to this, which does not keep it alive.</summary>
    private static readonly NativeMethods.LogCallback Callback = (_, level, target, message) =>
        Write(sink, (MeshLogLevel)level, ReadUtf8(target), ReadUtf8(message));

    private static volatile Sink? sink;

    /// <summary>Passes the log to a handler, in place of stderr or an earlier handler.</summary>
    /// <param name="handler">The handler, or null for stderr.</param>
    /// <param name="minimum">The lowest level that it gets.</param>
    public static void SetHandler(MeshLogHandler? handler, MeshLogLevel minimum = MeshLogLevel.Warning)
    {
        if (minimum is < MeshLogLevel.Trace or > MeshLogLevel.Error)
        {
            throw new ArgumentOutOfRangeException(nameof(minimum));
        }
        NativeMethods.RequirePlatform();
        Shutdown.Watch();
        Detach();
        if (handler is not null)
        {
            sink = new Sink(handler, minimum);
            Node.Check(NativeMethods.SetLog((int)minimum, Callback, IntPtr.Zero));
        }
    }

    /// <summary>Waits until the handler has the library's records, and removes it.</summary>
    internal static void Detach()
    {
        if (sink is not null)
        {
            Node.Check(NativeMethods.SetLog((int)MeshLogLevel.Warning, null, IntPtr.Zero));
            sink = null;
        }
    }

    /// <summary>Logs a warning of this package.</summary>
    internal static void Warn(string text) => Write(sink, MeshLogLevel.Warning, Category, OneLine(text));

    /// <summary>Logs a warning, and also writes it to stderr, because the program may have disposed its logger.</summary>
    internal static void WarnAtExit(string text)
    {
        Write(null, MeshLogLevel.Warning, Category, text);
        if (sink is { } current)
        {
            _ = Task.Run(() => Write(current, MeshLogLevel.Warning, Category, text)).Wait(ExitTimeout);
        }
    }

    /// <summary>It throws nothing, because the library may be its caller.</summary>
    private static void Write(Sink? target, MeshLogLevel level, string category, string message)
    {
        try
        {
            if (target is null)
            {
                Print(message);
            }
            else if (level >= target.Minimum)
            {
                target.Handler(level, category, message);
            }
        }
        catch (Exception error)
        {
            // If stderr itself has failed, nowhere is left to say so. Mono aborts a handler that outlasts the exit.
            if (target is not null && error is not ThreadAbortException)
            {
                Write(null, level, category, OneLine($"the log's handler threw {error.GetType()} for: {message}"));
            }
        }
    }

    private static void Print(string message)
    {
        if (Environment.GetEnvironmentVariable("PEERCHANNEL_LOG") is not ("off" or "error"))
        {
            Console.Error.WriteLine("peerchannel: " + message);
        }
    }

    /// <summary>The text may quote what another member has sent.</summary>
    private static string OneLine(string text) => string.Concat(text.Select(it => char.IsControl(it) ? ' ' : it));

    private static string ReadUtf8(IntPtr text)
    {
        int length = 0;
        while (Marshal.ReadByte(text, length) != 0)
        {
            length++;
        }
        byte[] bytes = new byte[length];
        Marshal.Copy(text, bytes, 0, length);
        return Encoding.UTF8.GetString(bytes);
    }

    private sealed class Sink(MeshLogHandler handler, MeshLogLevel minimum)
    {
        public MeshLogHandler Handler => handler;

        public MeshLogLevel Minimum => minimum;
    }
}
