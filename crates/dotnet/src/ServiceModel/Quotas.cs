using System.Xml;

namespace PeerChannel.ServiceModel;

/// <summary>The limits of a call's XML. The size of a message limits its strings and arrays.</summary>
internal sealed class Quotas
{
    /// <summary>The largest message that any mesh accepts.</summary>
    public const int MessageBytesMax = 64 << 20;

    public const string Advice = "raise the setting max_message, or maxReceivedMessageSize, on all members";

    private readonly XmlDictionaryReaderQuotas reader;

    private Quotas(int objectsMax, XmlDictionaryReaderQuotas reader)
    {
        ObjectsMax = objectsMax;
        this.reader = reader;
        reader.MaxArrayLength = int.MaxValue;
        reader.MaxStringContentLength = int.MaxValue;
    }

    /// <summary>WCF's defaults.</summary>
    public static Quotas Default { get; } = new(65_536, new XmlDictionaryReaderQuotas { MaxDepth = 32 });

    /// <summary>
    /// For a program that has raised a quota. Only the depth keeps a limit (a guess), because the serializer is recursive,
    /// and a stack overflow ends the process.
    /// </summary>
    public static Quotas Raised { get; } = new(
        MessageBytesMax,
        new XmlDictionaryReaderQuotas { MaxDepth = 128, MaxBytesPerRead = MessageBytesMax, MaxNameTableCharCount = MessageBytesMax });

    /// <summary>The number of objects in one argument. Each element of an array counts, unless it is a byte.</summary>
    public int ObjectsMax { get; }

    /// <summary>Returns a reader that is at the element of a call.</summary>
    public XmlDictionaryReader OpenReader(byte[] xml)
    {
        var call = XmlDictionaryReader.CreateTextReader(xml, reader);
        call.MoveToContent();
        return call;
    }
}
