"""Results and reports. Node ids are hexadecimal strings, and addresses are `ip:port` strings."""

from dataclasses import dataclass, field
from typing import Any, Literal, TypeAlias

from ._errors import RequestError


@dataclass(frozen=True, kw_only=True)
class _Described:
    description: str = field(repr=False, compare=False)
    """One line for people, with control characters escaped. Also what `str()` returns."""

    def __str__(self) -> str:
        return self.description


@dataclass(frozen=True, kw_only=True)
class Gap(_Described):
    """The messages `first` to `last` of one publisher will never arrive."""

    channel: str
    sender: str
    sender_name: str
    epoch: int
    first: int
    last: int
    reason: Literal["gone", "filtered", "timed_out", "too_large", "too_much"]
    untrusted: bool = False
    """The publisher's certificate is not accepted; see `Certificate.trust_history`."""

    @property
    def count(self) -> int:
        """How many messages are missing."""
        return self.last - self.first + 1


@dataclass(frozen=True, kw_only=True)
class Lagged(_Described):
    """The subscription was read too slowly, and its oldest `count` items were dropped."""

    count: int


@dataclass(frozen=True, kw_only=True)
class Incomplete(_Described):
    """Messages may be missing, and the node cannot tell which."""

    channel: str | None
    """`None` if it may be any channel."""
    reason: str
    """For example "history_unanswered" or "stream_limit"."""


Loss: TypeAlias = Gap | Lagged | Incomplete
"""What a subscription yields in place of missing messages. It also works with `isinstance`."""


@dataclass(frozen=True, kw_only=True)
class Event(_Described):
    """Something that happened in the mesh."""

    kind: str
    """For example "online", "offline", "member_up", "member_changed", "member_down",
    "neighbor_up", "neighbor_down", "refused", "store_failed", "lagged" or "left".
    Later releases may add kinds."""
    node_id: str | None
    """The node that it concerns, if any."""
    name: str | None
    """That node's display name, in events about members."""
    details: dict[str, Any] = field(hash=False)
    """Depends on the kind: "reason", "address", "metadata", "count" and others."""


@dataclass(frozen=True, kw_only=True)
class Member:
    """A member as this node knows it."""

    node_id: str
    name: str
    status: Literal["alive", "left", "failed"]
    addresses: list[str] = field(hash=False)
    metadata: bytes
    """What it passed to `Mesh.set_metadata`."""
    suspended: bool
    own: bool
    """Whether it is this node."""
    archive: bool
    """Whether it stores messages and serves history."""


@dataclass(frozen=True, kw_only=True)
class Neighbor:
    """A member to which this node has a link."""

    node_id: str
    address: str
    path: Literal["direct", "punched", "relayed"]
    rtt: float
    """The round-trip time in seconds."""


@dataclass(frozen=True, kw_only=True)
class ResolverStatus:
    """The outcome of a resolver's last lookup."""

    resolver: str
    error: str | None
    found: int | None
    """How many nodes it named; `None` before its first answer."""


@dataclass(frozen=True, kw_only=True)
class Status:
    """This node's connectivity."""

    online: bool
    members: int
    """Including this node. An estimate above `members_max`."""
    advertised: list[str]
    """Where others are told to dial this node."""
    neighbors: list[Neighbor]
    resolvers: list[ResolverStatus]


@dataclass(frozen=True, kw_only=True)
class StoreUsage:
    """What this node's store holds."""

    archive_bytes: int
    streams: int
    values: int
    """Latest values of keys, including deletions."""
    outbox_messages: int
    outbox_bytes: int


@dataclass(frozen=True, kw_only=True)
class Reached:
    """A message has reached `members` of the `of` other members."""

    members: int
    of: int

    @property
    def everybody(self) -> bool:
        """Whether all other members have it, and there is at least one."""
        return self.members >= max(self.of, 1)


@dataclass(frozen=True, kw_only=True)
class _Received:
    sender: str
    payload: bytes

    @property
    def text(self) -> str:
        """The payload as text. Invalid UTF-8 becomes U+FFFD."""
        return self.payload.decode(errors="replace")


@dataclass(frozen=True, kw_only=True)
class Direct(_Received):
    """A message to this member alone."""

    sender_name: str


@dataclass(frozen=True, kw_only=True)
class Reply(_Received):
    """A member's answer to a request."""


@dataclass(frozen=True, kw_only=True)
class Replies:
    """The outcome of `Channel.request_all`."""

    replies: list[Reply]
    """The fastest first."""
    failures: dict[str, RequestError]
    """By node id."""
