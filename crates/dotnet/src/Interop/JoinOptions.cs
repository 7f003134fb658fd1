namespace PeerChannel.Interop;

/// <summary>A copy of the options of a join, in the library's form.</summary>
internal sealed class JoinOptions(JsonObject json, IMeshResolver[] resolvers)
{
    public JsonObject Json => json;

    public JsonObject Native => (JsonObject)json["native"]!;

    public JsonObject Settings => (JsonObject)json["settings"]!;

    public IReadOnlyList<IMeshResolver> Resolvers => resolvers;

    /// <summary>Returns the command's argument, for a node that has the custom resolvers with these ids.</summary>
    public JsonObject With(IEnumerable<long> resolverIds) => json.With("native", Native.With("customResolvers", resolverIds));

    public override bool Equals(object? obj) => obj is JoinOptions other && Text() == other.Text() && resolvers.SequenceEqual(other.Resolvers);

    public override int GetHashCode() => Text().GetHashCode();

    private string Text() => JsonWriter.Utf8.GetString(JsonWriter.Command("join", json));
}
