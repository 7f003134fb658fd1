using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>The options of a join. Only the credential has no default.</summary>
public sealed class MeshOptions
{
    /// <summary>The name that other members see. It need not be unique.</summary>
    public string? Name { get; set; }

    /// <summary>The mesh's password. Six random words are a good one.</summary>
    public string? Password { get; set; }

    /// <summary>Accepts a password that is easy to guess.</summary>
    public bool AllowWeakPassword { get; set; }

    /// <summary>Joins a mesh without a credential, which anyone may join.</summary>
    public bool Open { get; set; }

    /// <summary>A ticket with addresses of the mesh, which may also admit or enroll this node.</summary>
    public string? Ticket { get; set; }

    /// <summary>The file with the credential of an enrolled member. An enrollment creates it.</summary>
    public string? MemberFile { get; set; }

    /// <summary>The files of a mesh with X.509 certificates.</summary>
    public CertificateFiles? Certificate { get; set; }

    /// <summary>How to find other members, such as <c>static:HOST:PORT</c>. The default is <c>lan</c>.</summary>
    public IList<string> Resolvers { get; } = [];

    /// <summary>Resolvers of your own. With any, <see cref="Resolvers"/> has no default.</summary>
    public IList<IMeshResolver> CustomResolvers { get; } = [];

    /// <summary>The UDP address, such as <c>:4555</c>. The default is any free port.</summary>
    public string? Listen { get; set; }

    /// <summary>Addresses at which others reach this node, such as a forwarded port.</summary>
    public IList<string> Advertise { get; } = [];

    /// <summary>A key file, created if it is missing, that gives the node the same id in every run.</summary>
    public string? IdentityFile { get; set; }

    /// <summary>A folder in which this node archives messages, and keeps those that it has not sent yet.</summary>
    public string? Store { get; set; }

    /// <summary>What <see cref="Store"/> archives. The default is every channel, up to 10 GiB.</summary>
    public IList<KeepRule> Keep { get; } = [];

    /// <summary>A folder only for the messages that this node has not sent yet.</summary>
    public string? Outbox { get; set; }

    /// <summary>Lets the node work without a neighbor, instead of buffering up to 4 MiB until it has one.</summary>
    public bool Standalone { get; set; }

    /// <summary>Delivers this node's own messages to its subscriptions. A WCF instance gets them unless this is set to false.</summary>
    public bool Echo
    {
        get => ChosenEcho ?? false;
        set => ChosenEcho = value;
    }

    /// <summary>Receives only the channels that this node subscribes to.</summary>
    public bool Selective { get; set; }

    /// <summary>The bytes that may wait in each subscription. The default is 16 MiB.</summary>
    public int? QueueBytes { get; set; }

    /// <summary>The number of messages that may wait in each subscription.</summary>
    public int? QueueItems { get; set; }

    /// <summary>The library's settings by name, such as <c>Settings["max_message"] = "8MB"</c>. An unknown name fails the join.</summary>
    public IDictionary<string, string> Settings { get; } = new SortedDictionary<string, string>(StringComparer.Ordinal);

    internal bool? ChosenEcho { get; private set; }

    internal JoinOptions For(string mesh)
    {
        if (Store is null && Keep.Count > 0)
        {
            throw new ArgumentException("Keep needs a Store");
        }
        var settings = new JsonObject();
        foreach (KeyValuePair<string, string> setting in Settings)
        {
            settings[setting.Key] = setting.Value;
        }
        var json = new JsonObject
        {
            ["mesh"] = mesh ?? throw new ArgumentNullException(nameof(mesh)),
            ["name"] = Name,
            ["password"] = Password,
            ["allowWeakPassword"] = AllowWeakPassword,
            ["open"] = Open,
            ["ticket"] = Ticket,
            ["resolvers"] = Resolvers.ToArray(),
            ["echo"] = Echo,
            ["selective"] = Selective,
            ["queueBytes"] = QueueBytes,
            ["queueItems"] = QueueItems,
            ["settings"] = settings,
            ["native"] = new JsonObject
            {
                ["listen"] = Listen,
                ["advertise"] = Advertise.ToArray(),
                ["identity"] = IdentityFile,
                ["memberFile"] = MemberFile,
                ["certificate"] = Certificate?.ToJson(),
                ["store"] = Store is null ? null : new JsonObject
                {
                    ["folder"] = Store,
                    ["keep"] = Keep.Select(rule => rule.ToJson()).ToArray(),
                },
                ["outbox"] = Outbox,
                ["standalone"] = Standalone,
            },
        };
        return new JoinOptions(json, [.. CustomResolvers]);
    }
}

/// <summary>The files with which a node joins a mesh that requires certificates.</summary>
/// <param name="authorities">The certificates of the trusted authorities.</param>
/// <param name="certificate">This node's certificate, as PEM or PKCS#12.</param>
public sealed class CertificateFiles(string authorities, string certificate)
{
    /// <summary>The private key, unless it is in the certificate's file.</summary>
    public string? Key { get; set; }

    /// <summary>A file with the password of an encrypted key.</summary>
    public string? KeyPasswordFile { get; set; }

    /// <summary>Certificate revocation lists.</summary>
    public IList<string> Revocations { get; } = [];

    internal JsonObject ToJson() => new()
    {
        ["ca"] = authorities,
        ["cert"] = certificate,
        ["key"] = Key,
        ["keyPasswordFile"] = KeyPasswordFile,
        ["crl"] = Revocations.ToArray(),
    };
}

/// <summary>Channels that a store archives, and the limits that they share.</summary>
/// <param name="pattern">A pattern such as <c>sensors/#</c>. The first rule that matches applies.</param>
public sealed class KeepRule(string pattern)
{
    /// <summary>The size at which the oldest messages are deleted. The default is 10 GiB.</summary>
    public long? MaxBytes { get; set; }

    /// <summary>The age at which messages are deleted. The default is no limit.</summary>
    public TimeSpan? MaxAge { get; set; }

    internal JsonObject ToJson() => new() { ["pattern"] = pattern, ["maxBytes"] = MaxBytes, ["maxAge"] = MaxAge };
}
