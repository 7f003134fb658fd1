using System.Xml;

namespace PeerChannel.ServiceModel;

/// <summary>What the outer element of a call says. Release 0.4.0 and other languages may give only its name.</summary>
internal sealed class CallHeader(XmlQualifiedName name, string? action, IReadOnlyList<string> channels)
{
    private const string ActionAttribute = "action";
    private const string ChannelsAttribute = "channels";

    public XmlQualifiedName Name => name;

    /// <summary>WCF's identifier of the operation, which includes its contract.</summary>
    public string? Action => action;

    /// <summary>The channels that have a copy of the call. It may be empty if there is only one.</summary>
    public IReadOnlyList<string> Channels => channels;

    /// <summary>Reads the header of the element that the reader is at, and leaves the reader there.</summary>
    public static CallHeader Read(XmlReader reader) => new(
        new XmlQualifiedName(reader.LocalName, reader.NamespaceURI),
        reader.GetAttribute(ActionAttribute),
        reader.GetAttribute(ChannelsAttribute)?.Split(' ').Select(Uri.UnescapeDataString).ToArray() ?? []);

    /// <summary>Begins the element.</summary>
    public void Write(XmlWriter writer)
    {
        writer.WriteStartElement(name.Name, name.Namespace);
        writer.WriteAttributeString(ActionAttribute, action);
        if (channels.Count > 1)
        {
            writer.WriteAttributeString(ChannelsAttribute, string.Join(" ", channels.Select(Uri.EscapeDataString)));
        }
    }
}
