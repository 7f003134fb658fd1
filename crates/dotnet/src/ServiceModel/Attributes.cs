using System.Reflection;

namespace PeerChannel.ServiceModel;

/// <summary>Finds WCF's attributes by name, because on .NET they come from a package that this one does not need.</summary>
internal static class Attributes
{
    public static IEnumerable<Attribute> All(MemberInfo member, string name) =>
        member.GetCustomAttributes().Where(attribute => attribute.GetType().FullName == $"System.ServiceModel.{name}Attribute");

    public static Attribute? Find(MemberInfo member, string name) => All(member, name).FirstOrDefault();

    /// <summary>Reads only the metadata, because Mono cannot instantiate <c>[PeerHopCount]</c>.</summary>
    public static bool Has(MemberInfo member, string name) =>
        member.GetCustomAttributesData().Any(attribute => attribute.AttributeType.FullName == $"System.ServiceModel.{name}Attribute");

    /// <summary>Returns the <c>Name</c> that the first of some attributes sets, from the metadata alone.</summary>
    public static string? NameIn(IEnumerable<CustomAttributeData> attributes, params string[] names) => attributes
        .Where(attribute => names.Any(name => attribute.AttributeType.FullName == $"System.ServiceModel.{name}Attribute"))
        .SelectMany(attribute => attribute.NamedArguments ?? [])
        .Where(argument => argument.MemberName == "Name")
        .Select(argument => (string?)argument.TypedValue.Value)
        .FirstOrDefault();

    public static object? Property(this Attribute attribute, string name) =>
        attribute.GetType().GetProperty(name)?.GetValue(attribute);
}
