// Runs every static method named like a sentence in the classes below: Tests [FILTER].
using System.Reflection;
using Tests;

if (args.Length == 2 && args[0] == ClosingTests.ExitMode)
{
    ClosingTests.SendAndExit(args[1]);
    return 0;
}
if (args.Length == 2 && args[0] == ClosingTests.PlainExitMode)
{
    await ClosingTests.PublishAndExitAsync(args[1]);
    return 0;
}
Type[] classes =
[
    typeof(MeshTests), typeof(FeatureTests), typeof(ResolverTests), typeof(LogTests),
    typeof(ContractTests), typeof(ShapeTests), typeof(NodeTests), typeof(QuotaTests), typeof(ClosingTests),
];
MethodInfo[] tests = [.. classes
    .SelectMany(type => type.GetMethods(BindingFlags.Public | BindingFlags.Static))
    .Where(test => args.Length == 0 || $"{test.DeclaringType!.Name}.{test.Name}".Contains(args[0]))];
int failed = 0;
foreach (MethodInfo test in tests)
{
    using var scene = new Scene();
    Task run = Task.Run(() => (Task)test.Invoke(null, [scene])!);
    try
    {
        Check.That(await Task.WhenAny(run, Task.Delay(Scene.Deadline)) == run, "it ends in time");
        await run;
        Console.WriteLine($"ok {test.Name}");
    }
    catch (Exception error)
    {
        failed++;
        Console.WriteLine($"FAILED {test.Name}: {error}");
    }
}
return failed == 0 && tests.Length > 0 ? 0 : 1;
