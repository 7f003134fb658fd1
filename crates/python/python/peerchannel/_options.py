"""The structured arguments of `join`."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import timedelta
from os import PathLike
from typing import TypeAlias, TypedDict

Path: TypeAlias = str | PathLike[str]

Seconds: TypeAlias = float | timedelta

Payload: TypeAlias = bytes | bytearray | memoryview | str
"""Text is sent as UTF-8."""

Headers: TypeAlias = Mapping[str, str] | Iterable[tuple[str, str]]


@dataclass(frozen=True)
class Certificate:
    """The X.509 files of a member, in PEM, DER or PKCS#12. Changes take effect within 2 s."""

    ca: Path
    """The certificates of the mesh's authorities."""
    cert: Path
    """This member's certificate. Its name is the one that others see."""
    key: Path | None = None
    """The private key, unless `cert` holds it."""
    _: KW_ONLY
    key_password_file: Path | None = None
    """The passphrase of an encrypted key or PKCS#12 file."""
    crl: Path | Sequence[Path] = ()
    """Revocation lists."""
    trust_history: Path | Sequence[Path] = ()
    """Replaced CAs or revoked certificates whose stored messages stay readable. Read once."""


@dataclass(frozen=True)
class WebSocket:
    """A listener through which browsers join the mesh. Tickets carry its URL."""

    listen: str
    """The TCP address, as "ip:port"."""
    _: KW_ONLY
    url: str | None = None
    """The ws:// or wss:// URL that browsers use. The default has this machine's IP address."""
    cert: Path | None = None
    """A certificate chain for wss://, which is read again when it changes."""
    key: Path | None = None
    """Its unencrypted private key, unless `cert` holds it."""
    trusted_proxy: str | Sequence[str] = ()
    """Reverse proxies, as "ip" or "ip/prefix", whose X-Forwarded-For header is believed."""
    allow_origin: str | Sequence[str] = ()
    """Other sites whose pages may join an open mesh, such as "https://app.example", or "*"."""


@dataclass(frozen=True)
class Keep:
    """Archives the channels that match a pattern, within limits that they share."""

    pattern: str
    _: KW_ONLY
    max_bytes: int | None = None
    """The default is 10 GiB."""
    max_age: Seconds | None = None


@dataclass(frozen=True)
class Store:
    """Messages on disk: an archive that serves history, and an outbox for unsent messages."""

    path: Path
    """A folder, which is created if it is missing and locked while in use."""
    _: KW_ONLY
    keep: Keep | Sequence[Keep] = ()
    """What to archive; the first match applies. The default is every channel."""
    outbox_only: bool = False
    """Archive nothing, like `join(outbox=path)`."""
    outbox_bytes: int | None = None
    """The outbox's limit. The default is 1 GiB."""
    forget_archives: str | Sequence[str] = ()
    """Retired archives that the outbox stops waiting for, by the id in its warning."""
    require_archive: str | Sequence[str] = ()
    """Patterns whose messages stay in the outbox until an archive has them, even a first one."""


class Config(TypedDict, total=False):
    """Limits and tuning, named as in the Rust library. The defaults suit most meshes."""

    low_power: bool
    """The low-power preset: less idle traffic, slower failure detection. Default false."""
    low_power_connections: bool
    """Keep-alives every 27 s instead of 3 s, which is one part of that preset. Default false."""
    intermittent: bool
    """Publishers never wait for this node, and it takes no custody. Default false."""
    selective: bool
    """Receive only the subscribed channels. Default false, and true in the low-power preset."""
    standalone: bool
    """Also work without other members, as `Mesh.serve_mqtt` requires. Default false."""
    subscription_bytes: int
    """Bytes that may wait in one subscription. Default 16 MiB."""
    subscription_items: int
    """Items that may wait in one subscription. Default 65,536."""
    diagnostics: bool
    """Whether members may ask for this node's links, counters and version. Default true."""
    max_message: int
    """The largest payload that this node publishes. Default 1 MiB."""
    origin_auth: bool
    """Whether messages are signed and verified. All members must agree. Default true."""
    neighbors_low: int
    """Links below which repair starts at once. Default 6."""
    neighbors_target: int
    """Links to aim for. Default 8."""
    neighbors_high: int
    """Links above which new ones are refused. Default 12."""
    dialable_high: int
    """The same for a node that others can dial. Default 32."""
    retention_bytes: int
    """Bytes of messages kept in memory for repair and history. Default 64 MiB."""
    hold_back_bytes: int
    """Bytes of messages that may wait for an earlier one. Default 16 MiB."""
    publish_window_bytes: int
    """Unacknowledged bytes above which `publish` waits. Default 8 MiB."""
    held_alone_bytes: int
    """Bytes that may be published before there is a neighbor. Default 4 MiB."""
    streams_max: int
    """Pairs of publisher and channel that the node follows. Default 524,288."""
    members_max: int
    """Members above which the node knows only a sample. Default 10,000."""
    min_rate: int
    """Bytes per second that a member must take for publishers to wait for it. Default 64 KiB."""
    slow_after: Seconds
    """How long publishers wait for a stalled member. Default 10 s."""
    connect_timeout: Seconds
    """How long a new link may take. Default 10 s."""
    resolve_interval: Seconds
    """How often a connected node asks its resolvers. Default 5 min."""
    repair_limit: Seconds
    """How long missing messages are sought before they become a gap. Default 30 s."""
    audit_interval: Seconds
    """How often a random member that is not a neighbor is checked for liveness."""
    leave_timeout: Seconds
    """How long the last step of leaving waits for a member to take over messages. Default 1 s."""
    trees: bool
    """Send along broadcast trees, instead of flooding every link. Default true."""
    referrals: bool
    """Find neighbors through other members, and not only through resolvers. Default true."""
    full_mesh_members_max: int
    """The largest mesh in which every member links to every other."""
    channels_per_origin_max: int
    """Channels in which one publisher may have messages in flight."""
    passive_max: int
    """Candidate neighbors that are learned from other members."""
    candidates_max: int
    """Candidate neighbors that are learned from resolvers."""
