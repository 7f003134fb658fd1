using PeerChannel.Interop;

namespace PeerChannel;

/// <summary>A member of the mesh.</summary>
public sealed class Member
{
    internal Member(JsonObject json)
    {
        NodeId = json.Text("nodeId");
        Name = json.Text("name");
        IsAlive = json.Text("status") == "alive";
        Metadata = json.Bytes("metadata");
        IsOwn = json.Flag("own");
        IsArchive = json.Flag("archive");
    }

    /// <summary>Its public key, in hexadecimal.</summary>
    public string NodeId { get; }

    /// <summary>Its name, which need not be unique.</summary>
    public string Name { get; }

    /// <summary>False if it has recently left or failed.</summary>
    public bool IsAlive { get; }

    /// <summary>What it has given to <see cref="Mesh.SetMetadataAsync"/>.</summary>
    public byte[] Metadata { get; }

    /// <summary>Whether it is this node.</summary>
    public bool IsOwn { get; }

    /// <summary>Whether it stores messages on disk.</summary>
    public bool IsArchive { get; }
}

/// <summary>A change of members or links.</summary>
public sealed class MeshEventArgs : EventArgs
{
    internal MeshEventArgs(JsonObject json)
    {
        Type = json.Text("type");
        Description = json.Text("description");
        NodeId = json.OptionalText("nodeId");
        Name = json.OptionalText("name");
        Reason = json.OptionalText("reason");
    }

    /// <summary>The event's name, such as <c>online</c>, <c>offline</c>, <c>member_up</c> or <c>member_down</c>.</summary>
    public string Type { get; }

    /// <summary>A line for people.</summary>
    public string Description { get; }

    /// <summary>The node that it is about, if any.</summary>
    public string? NodeId { get; }

    /// <summary>The name of the member that it is about, if any.</summary>
    public string? Name { get; }

    /// <summary>Its cause, such as <c>left</c> or <c>failed</c>, if it has one.</summary>
    public string? Reason { get; }

    /// <inheritdoc/>
    public override string ToString() => Description;
}
