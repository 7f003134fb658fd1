// The parts of the package System.ServiceModel.Primitives that a propagation filter uses. See Wcf.props.
using System.Xml;

namespace System.ServiceModel.Channels;

public sealed class Message : IDisposable
{
    private readonly XmlDictionaryReader body;

    private Message(XmlDictionaryReader body) => this.body = body;

    public MessageHeaders Headers { get; } = new();

    public static Message CreateMessage(MessageVersion version, string action, XmlDictionaryReader body) => new(body) { Headers = { Action = action } };

    public XmlDictionaryReader GetReaderAtBodyContents() => body;

    public void Dispose() => body.Dispose();
}

public sealed class MessageHeaders
{
    public string? Action { get; set; }

    public Uri? To { get; set; }
}

public sealed class MessageVersion
{
    public static MessageVersion Default { get; } = new();
}
