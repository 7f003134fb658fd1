"""The exceptions. An invalid argument raises the built-in `ValueError` or `TypeError` instead."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._values import Loss


class Error(Exception):
    """The base of this package's exceptions."""

    code: str = "other"
    """The stable code of the cause, as in Rust, JavaScript and the JSON of the command."""


class JoinError(Error):
    """The mesh was not joined: a credential, resolver, file, address or setting is unusable."""


class PublishError(Error):
    """The message was not published, for example because it is too large."""


class DirectError(Error):
    """A direct message was not acknowledged."""


class MemberError(Error, ValueError):
    """No other member has the given name, or several do. Nothing was sent."""


class FileError(Error):
    """A file or folder cannot be read or created, or its recipient declined it."""


class MqttError(Error):
    """An MQTT listener cannot bind an endpoint, or cannot use one of its files."""


class WorkError(Error):
    """A task has no result, for example because too many tasks are open."""


class TaskFailed(WorkError):
    """A worker ran the task, and its handler failed. The task is not run again."""


class GroupError(Error):
    """A consumer's progress was not saved, it was replaced, or the groups cannot be listed."""


class TicketError(Error):
    """A ticket could not be made or revoked."""


class Forbidden(Error):
    """This member lacks a right to read a channel, to serve it, or to exchange files in it."""

    code = "forbidden"


class ExpelError(Error):
    """A member was not expelled, reinstated or given other rights, or that could not be stored."""


class StoreError(Error):
    """The message store failed."""

    code = "store"


class TimedOut(Error, TimeoutError):
    """A `timeout` expired."""

    code = "timed_out"


class Closed(Error):
    """The mesh was left, the subscription has ended, or a request or job already has a result."""

    code = "left"


class ForkError(Error):
    """The object was inherited through `fork`. A child process must join by itself."""


class RequestError(Error):
    """A request got no reply."""

    reason: str
    """One of "nobody", "not_served", "failed", "unanswered", "timed_out", "busy", "absent",
    "unreachable", "gone", "unsupported", "no_quorum", "forbidden" and "other"."""

    may_have_arrived: bool
    """If false, no application saw the request, and it is safe to repeat."""


class RequestTimedOut(RequestError, TimedOut):
    """No reply arrived in time. Unless `may_have_arrived` is false, it may have been handled."""


class LeaveError(Error):
    """The mesh was left before another member acknowledged all of this node's messages."""

    uncommitted: int
    """How many messages may be lost."""


class MessagesLost(Error):
    """`Subscription.messages` met a loss report. The subscription is still usable."""

    report: "Loss"
    """What is missing."""
