using System.Runtime.InteropServices;

namespace PeerChannel.Interop;

/// <summary>The functions of <c>peerchannel.h</c>.</summary>
internal static class NativeMethods
{
    public const long Ok = 0;
    public const long Failed = -1;
    public const long Timeout = -2;
    public const long BufferTooSmall = -3;
    public const long StaleHandle = -4;

    private const string Library = "peerchannel_c";

    [UnmanagedFunctionPointer(CallingConvention.Cdecl)]
    public delegate void LogCallback(IntPtr context, int level, IntPtr target, IntPtr message);

    [StructLayout(LayoutKind.Sequential)]
    public struct Lengths
    {
        public nuint Json;
        public nuint Payload;
    }

    /// <summary>Throws a clearer exception than the loading of the library would.</summary>
    public static void RequirePlatform()
    {
        if (!Environment.Is64BitProcess && Environment.OSVersion.Platform == PlatformID.Win32NT)
        {
            throw new PlatformNotSupportedException(
                "Peer Channel needs a 64-bit process on Windows: set the project's PlatformTarget to x64");
        }
    }

    [DllImport(Library, EntryPoint = "pc_open")]
    public static extern long Open();

    [DllImport(Library, EntryPoint = "pc_call")]
    public static extern long Call(long node, byte[] command, byte[] payload, nuint payloadLength);

    [DllImport(Library, EntryPoint = "pc_wait")]
    public static extern long Wait(long node, long call, int timeoutMs, [Out] byte[] buffer, nuint capacity, out Lengths lengths);

    [DllImport(Library, EntryPoint = "pc_next")]
    public static extern long Next(long node, int timeoutMs);

    [DllImport(Library, EntryPoint = "pc_release")]
    public static extern long Release(long node, long call);

    [DllImport(Library, EntryPoint = "pc_close")]
    public static extern long Close(long node);

    [DllImport(Library, EntryPoint = "pc_set_log")]
    public static extern long SetLog(int level, LogCallback? callback, IntPtr context);

    [DllImport(Library, EntryPoint = "pc_status_text")]
    public static extern IntPtr StatusText(long status);
}
