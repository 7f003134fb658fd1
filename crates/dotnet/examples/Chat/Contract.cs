// The contract is what it would be for NetPeerTcpBinding.
using System.Runtime.Serialization;
using System.ServiceModel;

namespace Chat;

[ServiceContract(Namespace = "urn:example:chat", CallbackContract = typeof(IChat))]
public interface IChat
{
    [OperationContract(IsOneWay = true)]
    void Join(string member);

    [OperationContract(IsOneWay = true)]
    void Say(Line line);

    [OperationContract(IsOneWay = true)]
    void Whisper(Whisper whisper);

    [OperationContract(IsOneWay = true)]
    void Leave(string member);
}

public interface IChatChannel : IChat, IClientChannel;

[DataContract(Namespace = "urn:example:chat")]
public sealed class Line
{
    [DataMember]
    public string? Member { get; set; }

    [DataMember]
    public string? Text { get; set; }
}

/// <summary>A line that travels only a few links.</summary>
[MessageContract]
public sealed class Whisper
{
    [PeerHopCount]
    public int Hops { get; set; }

    [MessageBodyMember]
    public Line? Line { get; set; }
}
