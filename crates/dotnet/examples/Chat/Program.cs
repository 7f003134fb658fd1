// A chat with a WCF contract. A line that begins with "/w " goes only to this node's neighbors.
//
//     PEERCHANNEL_PASSWORD=... Chat NAME [RESOLVER]
using System.ServiceModel;
using Chat;
using PeerChannel;
using PeerChannel.ServiceModel;

if (args.Length == 0)
{
    Console.Error.WriteLine("usage: PEERCHANNEL_PASSWORD=... Chat NAME [RESOLVER]");
    return 2;
}
string member = args[0];

// Only these lines differ from a program for NetPeerTcpBinding.
var options = new MeshOptions
{
    Password = Environment.GetEnvironmentVariable("PEERCHANNEL_PASSWORD"),
    Resolvers = { args.Length > 1 ? args[1] : "lan" },
};
var factory = new PeerChannelFactory<IChatChannel>(new Screen(), "net.p2p://chatmesh/chat", options);

IChatChannel chat = factory.CreateChannel();
IOnlineStatus status = chat.GetProperty<IOnlineStatus>();
status.Online += (_, _) => Console.WriteLine("** online");
status.Offline += (_, _) => Console.WriteLine("** offline");
chat.Open();

chat.Join(member);
while (Console.ReadLine() is { } text)
{
    if (text.StartsWith("/w ", StringComparison.Ordinal))
    {
        chat.Whisper(new Whisper { Hops = 1, Line = new Line { Member = member, Text = text.Substring(3) } });
    }
    else
    {
        chat.Say(new Line { Member = member, Text = text });
    }
}
chat.Leave(member);
chat.Close();
factory.Close();
return 0;

internal sealed class Screen : IChat
{
    public void Join(string member) => Print($"[{member} joined]");

    public void Say(Line line) => Print($"[{line.Member}] {line.Text}");

    public void Whisper(Whisper whisper) => Print($"[{whisper.Line?.Member} whispers] {whisper.Line?.Text}");

    public void Leave(string member) => Print($"[{member} left]");

    // Another member's text must not control the terminal.
    private static void Print(string text) => Console.WriteLine(string.Concat(text.Where(it => !char.IsControl(it))));
}
