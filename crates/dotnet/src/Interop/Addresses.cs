using System.Globalization;
using System.Net;

namespace PeerChannel.Interop;

/// <summary>Parses the library's socket addresses, which .NET Framework cannot.</summary>
internal static class Addresses
{
    public static IPEndPoint Parse(string text)
    {
        int colon = text.LastIndexOf(':');
        string port = text.Substring(colon + 1);
        return new IPEndPoint(IPAddress.Parse(text.Remove(colon).Trim('[', ']')), int.Parse(port, CultureInfo.InvariantCulture));
    }
}
