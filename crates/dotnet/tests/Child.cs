using System.Diagnostics;

namespace Tests;

/// <summary>Starts other processes, whose output the caller reads.</summary>
internal static class Child
{
    /// <summary>Runs this program again.</summary>
    public static Process StartSelf(string arguments)
    {
#if NET
        string runtime = Environment.ProcessPath!;
#else
        const string runtime = "mono";
#endif
        return Start(runtime, $"\"{typeof(Child).Assembly.Location}\" {arguments}");
    }

    /// <summary>Runs the command <c>peerchannel</c> to its end.</summary>
    public static void RunCommand(string arguments)
    {
        using Process command = Start(Environment.GetEnvironmentVariable("NATIVE_MEMBER")!, arguments);
        string errors = command.StandardError.ReadToEnd();
        command.WaitForExit();
        Check.That(command.ExitCode == 0, $"{arguments} succeeds: {errors}");
    }

    private static Process Start(string program, string arguments) =>
        Process.Start(new ProcessStartInfo(program, arguments) { UseShellExecute = false, RedirectStandardOutput = true, RedirectStandardError = true })!;
}
