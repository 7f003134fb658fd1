using System.Globalization;
using System.Net;
using System.Xml;
using PeerChannel.Interop;

namespace PeerChannel.ServiceModel;

/// <summary>The address of a factory, and what its binding in the program's configuration file says.</summary>
internal sealed class Endpoint
{
    private const string Scheme = "net.p2p://";
    private const string BindingName = "netPeerTcpBinding";

    private const string SizeSetting = "max_message";

    /// <summary>The default of <see cref="SizeSetting"/>.</summary>
    private const int DefaultMessageBytes = 1 << 20;

    /// <summary>WCF's default for <c>maxReceivedMessageSize</c>.</summary>
    private const int WcfMessageBytes = 64 << 10;

    /// <summary>How much larger a call may be as text than in WCF's binary XML (a guess). A byte array grows by a third.</summary>
    private const int TextGrowth = 4;

    /// <summary>WCF's defaults for the attributes of <c>readerQuotas</c> that limit calls here.</summary>
    private static readonly (string Name, int Default)[] ReaderQuotas = [("maxDepth", 32), ("maxBytesPerRead", 4096), ("maxNameTableCharCount", 16_384)];

    private string? listen;
    private long messageBytes = WcfMessageBytes;
    private bool hasRaisedReaderQuotas;
    private bool isOpen;

    private Endpoint(string address)
    {
        if (!address.StartsWith(Scheme, StringComparison.OrdinalIgnoreCase))
        {
            throw new ArgumentException($"\"{address}\" is not of the form {Scheme}MESH/CHANNEL", nameof(address));
        }
        string[] parts = address.Substring(Scheme.Length).TrimEnd('/').Split(['/'], 2);
        Uri = Uri.TryCreate(address, UriKind.Absolute, out Uri? uri) ? uri : null;
        Mesh = parts[0].ToLowerInvariant();
        Path = parts.Length == 2 ? parts[1] : null;
    }

    public Uri? Uri { get; }

    public string Mesh { get; }

    public string? Path { get; }

    /// <summary>Whether <see cref="Mesh"/> is long enough for a ticket, which a join takes in place of a name.</summary>
    public bool MayBeTicket => Mesh.Length > 64;

#if NET
    private static string ConfigurationFile =>
        (string?)AppContext.GetData("APP_CONFIG_FILE") ?? System.IO.Path.Combine(AppContext.BaseDirectory, $"{AppDomain.CurrentDomain.FriendlyName}.dll.config");
#else
    private static string ConfigurationFile => AppDomain.CurrentDomain.SetupInformation.ConfigurationFile;
#endif

    /// <param name="address">An address, or the name of an endpoint or a service in the configuration file.</param>
    public static Endpoint Of(string address)
    {
        if (address.Contains("://"))
        {
            return new Endpoint(address);
        }
        string file = ConfigurationFile;
        try
        {
            using var reader = XmlReader.Create(new FileStream(file, FileMode.Open, FileAccess.Read), new XmlReaderSettings { CloseInput = true });
            var document = new XmlDocument { XmlResolver = null };
            document.Load(reader);
            return Read(Children(document.DocumentElement, "system.serviceModel").FirstOrDefault(), address);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or XmlException or InvalidDataException)
        {
            throw new ArgumentException(
                $"\"{address}\" is neither of the form {Scheme}MESH/CHANNEL, nor a usable endpoint in {file}: {error.Message}", nameof(address), error);
        }
    }

    /// <summary>Returns the options of the join. Those of the program take precedence over the binding's.</summary>
    public JoinOptions Join(MeshOptions options)
    {
        JoinOptions join = options.For(Mesh);
        join.Native["listen"] ??= listen;
        bool hasCredential = options.Password is not null || options.Ticket is not null || options.MemberFile is not null || options.Certificate is not null;
        join.Json["open"] = options.Open || (isOpen && !hasCredential);
        // Channels with and without echo share a node, so their receivers decide.
        join.Json["echo"] = true;
        join.Native["standalone"] = true;
        long size = Math.Min(messageBytes, Quotas.MessageBytesMax / TextGrowth) * TextGrowth;
        if (size > DefaultMessageBytes && !options.Settings.ContainsKey(SizeSetting))
        {
            join.Settings[SizeSetting] = size;
        }
#if !NET
        if (options.CustomResolvers.Any(it => it is PeerResolverAdapter { CanShareReferrals: false }) && !options.Settings.ContainsKey("referrals"))
        {
            join.Settings["referrals"] = "false";
        }
#endif
        return join;
    }

    public Quotas QuotasWith(MeshOptions options) =>
        hasRaisedReaderQuotas || messageBytes > WcfMessageBytes || options.Settings.ContainsKey(SizeSetting) ? Quotas.Raised : Quotas.Default;

    private static Endpoint Read(XmlElement? model, string name)
    {
        IEnumerable<XmlElement> parents = Children(model, "client").Concat(Children(model, "services").SelectMany(it => Children(it, "service")));
        XmlElement[] all = [.. parents.SelectMany(it => Children(it, "endpoint")).Where(it => Text(it, "binding") == BindingName)];
        XmlElement[] named = [.. all.Where(it => NamesOf(it).Contains(name))];
        if (named.Length == 0)
        {
            string names = string.Join(", ", all.SelectMany(NamesOf).Distinct());
            throw new InvalidDataException($"the endpoints with a {BindingName} are: {(names.Length == 0 ? "none" : names)}");
        }
        if (named.Select(AddressOf).Distinct().Count() > 1)
        {
            throw new InvalidDataException($"it names several addresses: {string.Join(", ", named.Select(AddressOf))}");
        }
        var endpoint = new Endpoint(AddressOf(named[0]));
        string configuration = Text(named[0], "bindingConfiguration") ?? "";
        XmlElement? binding = Children(model, "bindings")
            .SelectMany(it => Children(it, BindingName))
            .SelectMany(it => Children(it, "binding"))
            .FirstOrDefault(it => (Text(it, "name") ?? "") == configuration);
        if (binding is null && configuration.Length > 0)
        {
            throw new InvalidDataException($"there is no {BindingName} named {configuration}");
        }
        endpoint.listen = ListenAddressOf(binding);
        endpoint.isOpen = Children(binding, "security").Any(it => Text(it, "mode") == "None");
        endpoint.messageBytes = Number(binding, "maxReceivedMessageSize") ?? WcfMessageBytes;
        XmlElement? quotas = Children(binding, "readerQuotas").FirstOrDefault();
        endpoint.hasRaisedReaderQuotas = ReaderQuotas.Any(quota => Number(quotas, quota.Name) > quota.Default);
        return endpoint;
    }

    /// <summary>An endpoint is found by its own name, and by that of its service.</summary>
    private static IEnumerable<string> NamesOf(XmlElement endpoint) =>
        new[] { Text(endpoint, "name"), Text(endpoint.ParentNode as XmlElement, "name") }.OfType<string>().Where(name => name.Length > 0);

    private static string AddressOf(XmlElement endpoint)
    {
        string address = Text(endpoint, "address") ?? "";
        string? baseAddress = Children(endpoint.ParentNode as XmlElement, "host")
            .SelectMany(it => Children(it, "baseAddresses"))
            .SelectMany(it => Children(it, "add"))
            .Select(it => Text(it, "baseAddress"))
            .FirstOrDefault(it => it?.StartsWith(Scheme, StringComparison.OrdinalIgnoreCase) is true);
        return baseAddress is null || address.Contains("://") ? address : $"{baseAddress.TrimEnd('/')}/{address.TrimStart('/')}";
    }

    private static string? ListenAddressOf(XmlElement? binding)
    {
        string portText = Text(binding, "port") ?? "0";
        if (!ushort.TryParse(portText, NumberStyles.None, CultureInfo.InvariantCulture, out ushort port))
        {
            throw new InvalidDataException($"the port \"{portText}\" is not a number from 0 to 65535");
        }
        if (Text(binding, "listenIPAddress") is not { Length: > 0 } host)
        {
            return port == 0 ? null : $":{port}";
        }
        return IPAddress.TryParse(host, out IPAddress? address)
            ? new IPEndPoint(address, port).ToString()
            : throw new InvalidDataException($"the listenIPAddress \"{host}\" is not an IP address");
    }

    private static long? Number(XmlElement? element, string attribute) => Text(element, attribute) switch
    {
        null => null,
        string text when long.TryParse(text, NumberStyles.None, CultureInfo.InvariantCulture, out long number) => number,
        string text => throw new InvalidDataException($"the {attribute} \"{text}\" is not a number"),
    };

    /// <summary>Ignores namespaces, because old versions of Visual Studio give the file one.</summary>
    private static IEnumerable<XmlElement> Children(XmlElement? parent, string name) =>
        parent?.ChildNodes.OfType<XmlElement>().Where(it => it.LocalName == name) ?? [];

    private static string? Text(XmlElement? element, string attribute) => element?.GetAttributeNode(attribute)?.Value.Trim();
}
