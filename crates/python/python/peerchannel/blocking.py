# Generated from _asyncio.py by tools/generate_blocking.py. Do not edit.
# fmt: off
"""The interface of `peerchannel` without asyncio.

Calls release the GIL while they wait, and Ctrl-C interrupts them.
Messages, options and exceptions are shared with the `peerchannel` module.
"""

from collections.abc import Sequence
from types import TracebackType
from typing import Any, Generic, Literal, Self, TypeVar

from . import _native, _process
from ._errors import Closed, MessagesLost
from ._native import Message, Pending
from ._options import Certificate, Config, Path, Payload, Seconds, Store
from ._values import (
    Direct,
    Event,
    Loss,
    Member,
    Reached,
    Replies,
    Reply,
    Status,
    StoreStatus,
    StoreUsage,
)

__all__ = ["Channel", "Mesh", "Published", "Receiver", "Request", "Subscription", "join"]

_T = TypeVar("_T")

# The exceptions after which leaving does not wait for acknowledgements.
_INTERRUPTIONS = (
    KeyboardInterrupt,
)


def join(
    mesh: str | None = None,
    *,
    name: str = "",
    password: str | None = None,
    password_file: Path | None = None,
    certificate: Certificate | None = None,
    ticket: str | Sequence[str] = (),
    ticket_file: Path | None = None,
    open: bool = False,
    allow_weak_password: bool = False,
    resolver: str | Sequence[str] = (),
    listen: str | None = None,
    advertise: str | Sequence[str] = (),
    port_mapping: bool = False,
    relay_for_others: bool = True,
    identity: Path | None = None,
    state_folder: Path | None = None,
    store: Store | Path | None = None,
    role: Literal["auto", "custodian", "transient"] = "auto",
    echo: bool = False,
    literal_name: bool = False,
    leave_timeout: Seconds | None = 10,
    config: Config | None = None,
) -> "Mesh":
    """Joins a mesh. Use it as `with join(...) as mesh` or `mesh = join(...)`.

    One credential is required: a password, a certificate, both, a ticket that admits, or `open`.
    Joining succeeds without another member, and the node keeps looking for one. If members refuse
    it, the "peerchannel" logger gets a warning and `Mesh.events` a "refused" event.

    Args:
        mesh: The mesh's name or a ticket. Optional with `ticket` or `ticket_file`.
        name: The display name of this member, at most 64 bytes.
        password: The mesh's password. Six random words are strong enough.
        password_file: A file whose only line is the password.
        certificate: The files for a mesh that requires X.509 certificates.
        ticket: From `Mesh.invite` or `Mesh.admit_by_ticket`.
        ticket_file: A file with a ticket.
        open: Join the mesh that anyone may join by name.
        allow_weak_password: Accept a password that is easy to guess.
        resolver: Where to find members: "lan" (the default without a ticket),
            "static:ADDR[,ADDR...]", "service:[KEY@]ADDR", "dns:NAME[:PORT][@SERVER]",
            "dht[:ADDR,...]", or "none" for a first node whose address others know.
        listen: The UDP address, as "ip:port". The default is any port of all interfaces.
        advertise: Addresses that others should dial, such as a forwarded port.
        port_mapping: Ask the router to forward the port, by PCP, NAT-PMP or UPnP.
        relay_for_others: Relay traffic for members behind NATs.
        identity: The file of this node's key, created if missing. The default is a new key.
        state_folder: Where a node with an `identity` keeps its state. The default is beside it.
        store: A folder or a `Store`. It makes this node an archive and gives it an outbox.
        role: Whether others may rely on this node to keep their messages. A short-lived program
            that subscribes should choose "transient".
        echo: Deliver this node's own messages to its subscriptions.
        literal_name: Do not normalize the mesh's name, as release 0.1.0 of the library did not.
        leave_timeout: How long leaving waits for unacknowledged messages; see `Mesh.leave`.
        config: Limits and tuning.

    Raises:
        JoinError: A credential, resolver, file, address or setting is unusable.
    """
    if store is not None and not isinstance(store, Store):
        store = Store(store)
    options = dict(locals())
    _process.joining()
    native = Pending.wait(_native.join(options))
    _process.joined(native, leave_timeout)
    return Mesh(native, leave_timeout)


class Mesh:
    """A joined mesh, from `join`. Any thread or event loop of this process may use it.

    It stays joined until `leave`, the end of its `with` block, or interpreter exit.
    After that, operations raise `Closed`. Times are seconds or a `timedelta`, and a `timeout` that
    expires raises `TimedOut`.
    """

    def __init__(self, native: _native.Mesh, leave_timeout: Seconds | None) -> None:
        self._native = native
        self._leave_timeout = leave_timeout

    @property
    def mesh_name(self) -> str:
        """The name of the mesh."""
        return self._native.mesh_name

    @property
    def name(self) -> str:
        """The display name of this member."""
        return self._native.name

    @property
    def node_id(self) -> str:
        """This node's public key, in hexadecimal."""
        return self._native.node_id

    @property
    def local_address(self) -> str:
        """The UDP address that this node listens at, as "ip:port"."""
        return self._native.local_address

    @property
    def online(self) -> bool:
        """Whether this node has a neighbor."""
        return self._native.online

    def channel(self, name: str, *, max_message: int | None = None) -> "Channel":
        """Returns a channel. Names have 1 to 127 bytes, and a channel needs no setup.

        With `max_message`, this object publishes no larger payloads, and its subscriptions yield a
        `Gap` in their place.
        """
        return Channel(self._native.channel(name, max_message), name)

    def subscribe(
        self,
        pattern: str,
        *,
        last: int | None = None,
        since: Seconds | None = None,
        latest: bool = False,
        cursor: str | None = None,
        lossless: bool = False,
    ) -> "Subscription":
        """Subscribes to the channels that match a pattern, such as "sensors/+/temperature".

        As in MQTT, "+" matches one level and a final "#" the rest.
        See `Channel.subscribe` for the options.
        """
        options = dict(last=last, since=since, latest=latest, cursor=cursor, lossless=lossless)
        return Subscription(self._native.subscribe(pattern, options), repr(pattern))

    def events(self) -> "Receiver[Event]":
        """Receives joins, departures, links and faults. The first call starts from the join."""
        return Receiver(self._native.events(), "events")

    def members(self) -> list[Member]:
        """Lists the known members, including this node and those that recently left or failed."""
        return Pending.wait(self._native.members())

    def wait_members(self, *, timeout: Seconds | None = None) -> list[Member]:
        """Like `members`, but first waits until a neighbor has sent its member list."""
        return Pending.wait(self._native.wait_members(timeout))

    def wait_online(self, *, timeout: Seconds | None = None) -> None:
        """Waits until this node has a neighbor."""
        Pending.wait(self._native.wait_online(timeout))

    def set_metadata(self, metadata: Payload) -> None:
        """Sets the up to 512 bytes that all members see as this node's `Member.metadata`."""
        Pending.wait(self._native.set_metadata(metadata))

    def status(self) -> Status:
        """Describes this node's links and resolvers."""
        return Pending.wait(self._native.status())

    def send_direct(self, payload: Payload, *, to: Member | str) -> None:
        """Sends up to 32 KiB to one member, and waits for its node's acknowledgement.

        Raises:
            DirectError: There was no acknowledgement.
        """
        Pending.wait(self._native.send_direct(to, payload))

    def directs(self) -> "Receiver[Direct | Loss]":
        """Receives the messages that members send to this node with `send_direct`."""
        return Receiver(self._native.directs(), "direct messages")

    def invite(self, *, lifetime: Seconds | None = None) -> str:
        """Makes a ticket that locates the mesh. Whoever uses it still needs the credential.

        Raises:
            TicketError: No member has an address that others could dial.
        """
        return Pending.wait(self._native.invite(lifetime))

    def admit_by_ticket(self, *, lifetime: Seconds, uses: int | None = None) -> str:
        """Makes a ticket that replaces the password for up to 30 days. Keep it secret.

        With `uses` it admits that many nodes, and only while this node stays joined.

        Raises:
            TicketError: The mesh has no password, or the terms are out of range.
        """
        return Pending.wait(self._native.admit_by_ticket(lifetime, uses))

    def revoke_ticket(self, ticket: str) -> None:
        """Revokes a ticket from `admit_by_ticket`. Members that joined by it stay.

        Raises:
            TicketError: It is no such ticket.
        """
        Pending.wait(self._native.revoke_ticket(ticket))

    def store_usage(self) -> StoreUsage | None:
        """Tells what this node's store holds; `None` without a store."""
        return Pending.wait(self._native.store_usage())

    def store_status(self) -> StoreStatus | None:
        """Tells how full this node's store is and whether it works; `None` without a store."""
        return Pending.wait(self._native.store_status())

    def flush_outbox(self, *, timeout: Seconds | None = None) -> None:
        """Waits until other members have every message in the outbox of this node's store."""
        Pending.wait(self._native.flush_outbox(timeout))

    def leave(self) -> None:
        """Leaves the mesh, which ends its subscriptions. Leaving again does nothing.

        It first waits up to the `leave_timeout` of `join` until another member has acknowledged
        every published message, and requesters have their replies. The rest takes at most 3 s.

        The end of a `with` block and interpreter exit do the same. They do not wait after an
        interruption. At exit or during another exception, the loss is logged instead of raised.

        Raises:
            LeaveError: Messages are neither acknowledged nor in an outbox. The mesh is left anyway.
        """
        self._leave(self._leave_timeout, raises=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        exception: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        timeout = 0 if isinstance(exception, _INTERRUPTIONS) else self._leave_timeout
        is_success = isinstance(exception, SystemExit) and not exception.code
        self._leave(timeout, raises=exception is None or is_success)

    def _leave(self, timeout: Seconds | None, *, raises: bool) -> None:
        if not _process.is_joined(self._native):
            return
        try:
            Pending.wait(self._native.flush(timeout))
        except _INTERRUPTIONS:
            self._depart(raises=False)
            raise
        self._depart(raises=raises)

    def _depart(self, *, raises: bool) -> None:
        if error := _process.left(self._native, Pending.wait(self._native.leave())):
            if raises:
                raise error
            _process.logger.warning("%s", error)

    def __repr__(self) -> str:
        state = "online" if self.online else "offline"
        state = state if _process.is_joined(self._native) else "left"
        return f"<Mesh {self.mesh_name!r} as {self.name or self.node_id[:10]!r}, {state}>"


class Channel:
    """A named topic in a mesh, from `Mesh.channel`."""

    def __init__(self, native: _native.Channel, name: str) -> None:
        self._native = native
        self._name = name

    @property
    def name(self) -> str:
        """The name of the channel."""
        return self._name

    def publish(
        self, payload: Payload, *, key: Payload | None = None, timeout: Seconds | None = None
    ) -> "Published":
        """Publishes a message. Each member gets it once and in order, or a report of its loss.

        Concurrent calls publish in the order in which they began.
        It returns when this node has accepted the message, and waits only while members are behind.
        Without a neighbor, messages go to the outbox if there is one. Otherwise up to 4 MiB are
        held, and beyond that it waits 10 s for a neighbor before it fails.
        After a timeout or an interruption the message is published once or not at all.

        Args:
            payload: At most `max_message` bytes, 1 MiB by default.
            key: Up to 64 bytes. Members keep the newest message of each key for
                `subscribe(latest=True)`, and an empty payload deletes it.
            timeout: A limit on these waits.

        Raises:
            PublishError: The message was not accepted.
        """
        published = self._native.publish(payload, key, timeout)
        if isinstance(published, Pending):
            published = Pending.wait(published)
        return Published(published)

    def publish_volatile(self, payload: Payload, *, key: Payload | None = None) -> None:
        """Sends about 1 KiB as a datagram: best effort, and a newer value of the key replaces it.

        Raises:
            PublishError: The message is too large.
        """
        Pending.wait(self._native.publish_volatile(payload, key))

    def subscribe(
        self,
        *,
        last: int | None = None,
        since: Seconds | None = None,
        latest: bool = False,
        cursor: str | None = None,
        lossless: bool = False,
    ) -> "Subscription":
        """Subscribes to the messages from now on, optionally preceded by history.

        History comes from the mesh's archives, or else from the neighbors' memory.

        Args:
            last: Begin with this many earlier messages.
            since: Begin with the messages that are at most this old.
            latest: Begin with the newest message of each key.
            cursor: Resume after an earlier `Subscription.cursor`. It overrides the options above,
                so `subscribe(cursor=saved, last=0)` also serves a first run with `saved=None`.
                With `latest`, superseded values are left out.
            lossless: If this reader falls 16 MiB or 65,536 messages behind, slow the publishers
                down instead of dropping the oldest messages. They wait 10 s for a stalled reader.
        """
        options = dict(last=last, since=since, latest=latest, cursor=cursor, lossless=lossless)
        return Subscription(self._native.subscribe(options), repr(self._name))

    def request(
        self,
        payload: Payload = b"",
        *,
        to: Member | str | None = None,
        timeout: Seconds | None = 10,
    ) -> Reply:
        """Sends a request of up to 1 MiB, and returns the reply.

        Without `to`, members are asked in random order until one replies, so several may handle it.
        Right after joining, it first waits for the member list.

        Raises:
            RequestError: There is no reply.
        """
        return Pending.wait(self._native.request(payload, to, timeout))

    def request_all(
        self, payload: Payload = b"", *, quorum: int | None = None, timeout: Seconds | None = 10
    ) -> Replies:
        """Asks every other member. With a `quorum` it returns once that many have replied.

        Raises:
            RequestError: No member was found, or the quorum was not reached.
        """
        return Pending.wait(self._native.request_all(payload, quorum, timeout))

    def requests(self) -> "Receiver[Request]":
        """Receives this channel's requests. A later call ends the receiver of an earlier one."""
        return _Requests(self._native.requests(), f"requests in {self._name!r}")

    def __repr__(self) -> str:
        return f"<Channel {self._name!r}>"


class Published:
    """The receipt for a message, from `Channel.publish`."""

    __slots__ = ("_native",)

    def __init__(self, native: _native.Published) -> None:
        self._native = native

    @property
    def epoch(self) -> int:
        """Identifies this node's join."""
        return self._native.epoch

    @property
    def sequence(self) -> int:
        """The message's number in its channel; 0 if it went to the outbox without one."""
        return self._native.sequence

    def committed(self, *, timeout: Seconds | None = None) -> None:
        """Waits until another member has the message, and so all earlier ones of its channel."""
        Pending.wait(self._native.committed(timeout))

    def delivered(self, *, timeout: Seconds | None = 10) -> Reached:
        """Waits until every member has the message or the time is up, and tells how many do."""
        return Pending.wait(self._native.delivered(timeout))

    def stored(self, copies: int = 1, *, timeout: Seconds | None = None) -> None:
        """Waits until `copies` archives have synced the message to disk.

        Raises:
            StoreError: This node's store failed, and no other archive is known.
        """
        Pending.wait(self._native.stored(copies, timeout))

    def __repr__(self) -> str:
        return f"<Published {self.sequence} of epoch {self.epoch}>"


class Receiver(Generic[_T]):
    """An iterator that ends when it is closed or the mesh is left. A `with` block closes it.

    With several readers, each item goes to one of them.
    A wait that times out or that asyncio cancels takes no item. A `KeyboardInterrupt` can lose one,
    because Python may raise it between a call's return and the assignment of its result.
    """

    def __init__(self, native: _native.Receiver[Any], subject: str) -> None:
        self._native: _native.Receiver[_T] = native
        self._subject = subject

    def receive(self, *, timeout: Seconds | None = None) -> _T:
        """Waits for the next item.

        Raises:
            TimedOut: Nothing arrived in time.
            Closed: There will be no more items.
        """
        try:
            return self.__next__(timeout)
        except StopIteration:
            raise Closed(f"{self!r} has ended") from None

    def close(self) -> None:
        """Stops receiving, discards unread items and wakes all readers."""
        self._native.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self, timeout: Seconds | None = None) -> _T:
        item = self._native.next(timeout)
        if isinstance(item, Pending):
            item = Pending.wait(item)
        if item is None:
            raise StopIteration
        return item

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<Receiver of {self._subject}>"


class Subscription(Receiver[Message | Loss]):
    """Yields each `Message`, and a `Gap`, `Lagged` or `Incomplete` where messages are missing."""

    @property
    def cursor(self) -> str | None:
        """The position after the last item read, for `subscribe(cursor=...)`.

        Only a subscription with history has one, and `last=0` suffices. It is `None` until the
        history begins to arrive, and with `latest` until all latest values are read.
        Save it after handling each message: after Ctrl-C it may be past one that was not handled.
        Store it in one transaction with a message's effects to get them exactly once.
        """
        return self._native.cursor()

    def messages(self) -> Receiver[Message]:
        """Returns a view that yields only messages. Closing it closes the subscription.

        In place of a loss report it raises `MessagesLost`, and can then be read further.
        """
        return _Messages(self._native, f"messages in {self._subject}")

    def __repr__(self) -> str:
        return f"<Subscription to {self._subject}>"


class Request:
    """A request from another member, who gets an error if it is dropped without an answer."""

    def __init__(self, native: _native.Request) -> None:
        self._native = native

    @property
    def sender(self) -> str:
        """The requester's node id."""
        return self._native.sender

    @property
    def sender_name(self) -> str:
        """The requester's display name: not unique, and empty if unknown."""
        return self._native.sender_name

    @property
    def payload(self) -> bytes:
        """The body."""
        return self._native.payload

    @property
    def text(self) -> str:
        """The body as text. Invalid UTF-8 becomes U+FFFD."""
        return self.payload.decode(errors="replace")

    def reply(self, payload: Payload = b"") -> bool:
        """Answers with up to 1 MiB. Returns false if the requester is known to have given up.

        The reply is sent in the background, and leaving the mesh waits for it.

        Raises:
            ValueError: The payload is too large. The request can still be answered.
        """
        return self._native.reply(payload)

    def fail(self, reason: str) -> bool:
        """Like `reply`, but the requester gets a `RequestError`."""
        return self._native.fail(reason)

    def __repr__(self) -> str:
        sender = self.sender_name or self.sender[:10]
        return f"<Request from {sender!r}, {len(self.payload)} bytes>"


class _Messages(Receiver[Any]):
    def __next__(self, timeout: Seconds | None = None) -> Message:
        item = super().__next__(timeout)
        if isinstance(item, Message):
            return item
        error = MessagesLost(item.description.strip("[]"))
        error.report = item
        raise error


class _Requests(Receiver[Any]):
    def __next__(self, timeout: Seconds | None = None) -> Request:
        return Request(super().__next__(timeout))
