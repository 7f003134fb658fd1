"""The extension module. Of its classes only `Message` is public."""

from collections.abc import Callable
from datetime import datetime
from ipaddress import IPv4Address, IPv6Address
from types import GenericAlias
from typing import Any, Generic, Literal, Self, TypeVar, final

from ._options import Headers, Path, Payload, Seconds
from ._values import (
    Direct,
    Event,
    FailedFile,
    GroupStatus,
    Loss,
    Member,
    Reached,
    ReceivedFile,
    Replies,
    Reply,
    SentFile,
    Status,
    StoreContents,
    StoredMessage,
    StoreStatus,
    StoreUsage,
    Tally,
    Task,
    Verification,
)

__all__ = [
    "VERSION",
    "Channel",
    "Claim",
    "Consumer",
    "Files",
    "Job",
    "Log",
    "Mesh",
    "Message",
    "Pause",
    "Pending",
    "Published",
    "Reading",
    "Receiver",
    "Request",
    "StoreFolder",
    "Wakeups",
    "WorkQueue",
    "after_fork",
    "before_fork",
    "begin_exit",
    "join",
    "runtime_marker",
]

_T_co = TypeVar("_T_co", covariant=True)

VERSION: str

def join(options: dict[str, Any]) -> Pending[Mesh]: ...
def before_fork() -> Pause | None: ...
def after_fork() -> None: ...
def runtime_marker() -> int | None: ...
def begin_exit() -> None: ...

@final
class Message:
    """One message of a channel. `str()` gives `name: text`, with control characters escaped."""

    @property
    def payload(self) -> bytes:
        """The body."""

    @property
    def text(self) -> str:
        """The body as text. Invalid UTF-8 becomes U+FFFD."""

    @property
    def key(self) -> bytes:
        """The key it was published with; empty if none."""

    @property
    def id(self) -> str | None:
        """The id that the publisher gave it, if any."""

    @property
    def headers(self) -> dict[str, str]:
        """The headers, as a new dictionary. It has the first value of a repeated name."""

    @property
    def header_items(self) -> list[tuple[str, str]]:
        """All headers as pairs of a name and a value, in their order."""

    @property
    def channel(self) -> str:
        """The channel it was published in."""

    @property
    def sender(self) -> str:
        """The publisher's node id."""

    @property
    def sender_name(self) -> str:
        """The publisher's display name: not unique, and empty if unknown."""

    @property
    def epoch(self) -> int:
        """Identifies the publisher's join. A later join has a higher epoch."""

    @property
    def sequence(self) -> int:
        """Its number within sender, epoch, channel and lane, from 1."""

    @property
    def lane(self) -> Literal["reliable", "volatile", "local"]:
        """Only the reliable lane guarantees order and reports loss."""

    @property
    def timestamp(self) -> float:
        """When it was published by the publisher's clock, like `time.time()`."""

    @property
    def published(self) -> datetime:
        """The same time as a `datetime` in UTC."""

    @property
    def own(self) -> bool:
        """Whether this node published it."""

    @property
    def history(self) -> bool:
        """Whether it was published before the subscription began."""

@final
class Pending(Generic[_T_co]):
    def __class_getitem__(cls, key: object) -> GenericAlias: ...
    def poll(self, wakeups: Wakeups) -> _T_co | Self: ...
    def wait(self) -> _T_co: ...
    def cancel(self) -> None: ...

@final
class Pause:
    @property
    def addresses(self) -> list[tuple[IPv4Address | IPv6Address, int]]: ...
    def end(self) -> None: ...

@final
class Wakeups:
    def __new__(cls) -> Self: ...
    def fileno(self) -> int: ...  # Unix only
    def take(self) -> list[int]: ...
    def wait(self, timeout: Seconds) -> list[int]: ...

@final
class Log:
    def __new__(cls) -> Self: ...
    def set_level(self, level: int) -> None: ...
    def wait(self) -> None: ...
    def take(self) -> list[tuple[int, str]]: ...

@final
class Receiver(Generic[_T_co]):
    def __class_getitem__(cls, key: object) -> GenericAlias: ...
    def read(
        self,
        timeout: Seconds | None,
        only_messages: bool,
        wrap: Callable[[Any], Any] | None,
        site: tuple[int, int] | None,
    ) -> Reading[_T_co]: ...
    def cursor(self) -> str | None: ...
    def close(self) -> None: ...

@final
class Reading(Generic[_T_co]):
    def __class_getitem__(cls, key: object) -> GenericAlias: ...
    def __iter__(self) -> Self: ...
    def __next__(self) -> _T_co | Pending[None]: ...

@final
class Mesh:
    @property
    def mesh_name(self) -> str: ...
    @property
    def name(self) -> str: ...
    @property
    def node_id(self) -> str: ...
    @property
    def local_address(self) -> str: ...
    @property
    def online(self) -> bool: ...
    def channel(self, name: str, max_message: int | None) -> Channel: ...
    def subscribe(self, pattern: str, options: dict[str, Any]) -> Receiver[Message | Loss]: ...
    def events(self) -> Receiver[Event]: ...
    def directs(self) -> Receiver[Direct | Loss]: ...
    def send_direct(self, to: Member | str, payload: Payload) -> Pending[None]: ...
    def files(self, channel: str, folder: Path | None, max_size: int, replace: bool) -> Files: ...
    def work_queue(self, channel: str) -> WorkQueue: ...
    def consume(self, group: str, options: dict[str, Any]) -> Consumer: ...
    def groups(self, max_backlog: int, timeout: Seconds | None) -> Pending[list[GroupStatus]]: ...
    def member(self, name: str, timeout: Seconds | None) -> Pending[Member]: ...
    def members(self) -> Pending[list[Member]]: ...
    def wait_members(self, timeout: Seconds | None) -> Pending[list[Member]]: ...
    def wait_online(self, timeout: Seconds | None) -> Pending[None]: ...
    def set_metadata(self, metadata: Payload) -> Pending[None]: ...
    def status(self) -> Pending[Status]: ...
    def invite(self, lifetime: Seconds | None) -> Pending[str]: ...
    def admit_by_ticket(self, lifetime: Seconds, uses: int | None) -> Pending[str]: ...
    def revoke_ticket(self, ticket: str) -> Pending[None]: ...
    def store_usage(self) -> Pending[StoreUsage | None]: ...
    def store_status(self) -> Pending[StoreStatus | None]: ...
    def flush_outbox(self, timeout: Seconds | None) -> Pending[None]: ...
    def flush(self, timeout: Seconds | None) -> Pending[None]: ...
    def leave(self) -> Pending[int]: ...

@final
class Channel:
    def publish(
        self,
        payload: Payload,
        key: Payload | None,
        id: str | None,
        headers: Headers | None,
        timeout: Seconds | None,
    ) -> Published | Pending[Published]: ...
    def publish_volatile(self, payload: Payload, key: Payload | None) -> Pending[None]: ...
    def subscribe(self, options: dict[str, Any]) -> Receiver[Message | Loss]: ...
    def request(
        self, payload: Payload, to: Member | str | None, no_failover: bool, timeout: Seconds | None
    ) -> Pending[Reply]: ...
    def request_all(
        self, payload: Payload, quorum: int | None, timeout: Seconds | None
    ) -> Pending[Replies]: ...
    def requests(self, concurrency: int | None) -> Receiver[Request]: ...

@final
class Published:
    @property
    def epoch(self) -> int: ...
    @property
    def sequence(self) -> int: ...
    def committed(self, timeout: Seconds | None) -> Pending[None]: ...
    def delivered(self, timeout: Seconds | None) -> Pending[Reached]: ...
    def stored(self, copies: int, timeout: Seconds | None) -> Pending[None]: ...

@final
class Request:
    @property
    def sender(self) -> str: ...
    @property
    def sender_name(self) -> str: ...
    @property
    def payload(self) -> bytes: ...
    def reply(self, payload: Payload) -> bool: ...
    def fail(self, reason: str) -> bool: ...

@final
class Files:
    @property
    def downloads(self) -> Receiver[ReceivedFile | FailedFile]: ...
    def send(
        self, path: Path, to: Member | str | None, count: int, timeout: Seconds | None
    ) -> Pending[SentFile]: ...

@final
class WorkQueue:
    def submit(self, payload: Payload, timeout: Seconds | None) -> Pending[bytes]: ...
    def serve(self, concurrency: int) -> Receiver[Claim]: ...
    def stop(self) -> None: ...

@final
class Claim:
    def task(self) -> Task | None: ...
    def complete(self, result: Payload) -> None: ...
    def fail(self, reason: str) -> None: ...
    def abandon(self) -> None: ...

@final
class Consumer:
    def jobs(self) -> Receiver[Job]: ...
    def stop(self) -> None: ...
    def close(self, timeout: Seconds | None) -> Pending[None]: ...

@final
class Job:
    @property
    def attempt(self) -> int: ...
    def message(self) -> Message: ...
    def ack(self) -> bool: ...
    def fail(self, reason: str) -> bool: ...

@final
class StoreFolder:
    def __new__(cls, path: Path) -> Self: ...
    def contents(self) -> StoreContents: ...
    def verify(self) -> Verification: ...
    def export(
        self,
        callback: Callable[[StoredMessage], object],
        channel: str | None,
        pattern: str | None,
        latest: bool,
    ) -> Tally: ...
    def back_up(self, target: Path) -> Tally: ...
    def purge(self, channel: str | None, pattern: str | None, before: float | None) -> Tally: ...
    def acknowledge_loss(self) -> None: ...
