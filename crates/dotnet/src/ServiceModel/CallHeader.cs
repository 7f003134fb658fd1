using System.Text;
using System.Xml;

namespace PeerChannel.ServiceModel;

/// <summary>What the outer element of a call says. Release 0.4.0 and other languages may give only its name.</summary>
internal sealed class CallHeader(XmlQualifiedName name, string? action, IReadOnlyList<string> channels)
{
    private const string ActionAttribute = "action";
    private const string ChannelsAttribute = "channels";
    private const string EchoAttribute = "echo";

    public XmlQualifiedName Name => name;

    /// <summary>WCF's identifier of the operation, which includes its contract.</summary>
    public string? Action => action;

    /// <summary>The channels that have a copy of the call. It may be empty if there is only one.</summary>
    public IReadOnlyList<string> Channels => channels;

    /// <summary>Whether the instances of the caller's own node get the call.</summary>
    public bool IsEchoed { get; private set; } = true;

    /// <summary>Reads the header of the element that the reader is at, and leaves the reader there.</summary>
    public static CallHeader Read(XmlReader reader) => new(
        new XmlQualifiedName(reader.LocalName, reader.NamespaceURI),
        reader.GetAttribute(ActionAttribute),
        reader.GetAttribute(ChannelsAttribute)?.Split(' ').Select(Uri.UnescapeDataString).ToArray() ?? [])
    {
        IsEchoed = reader.GetAttribute(EchoAttribute) != "false",
    };

    /// <summary>Returns a call that begins as <see cref="Write"/> began it, with the mark that clears <see cref="IsEchoed"/>.</summary>
    public static byte[] WithoutEcho(byte[] xml)
    {
        byte[] attribute = Encoding.UTF8.GetBytes($" {EchoAttribute}=\"false\"");
        int nameEnd = Array.IndexOf(xml, (byte)' ');
        byte[] marked = new byte[xml.Length + attribute.Length];
        Buffer.BlockCopy(xml, 0, marked, 0, nameEnd);
        attribute.CopyTo(marked, nameEnd);
        Buffer.BlockCopy(xml, nameEnd, marked, nameEnd + attribute.Length, xml.Length - nameEnd);
        return marked;
    }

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
