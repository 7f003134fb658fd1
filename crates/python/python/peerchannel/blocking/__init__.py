# Generated from _asyncio/__init__.py by tools/generate_blocking.py. Do not edit.
# fmt: off
"""The interface of `peerchannel` without asyncio.

Calls release the GIL while they wait, and Ctrl-C interrupts them.
Messages, options and exceptions are shared with the `peerchannel` module.
"""

# Released versions of `blocking` also had these shared names.
from .._errors import Closed, MessagesLost  # noqa: F401
from .._native import Message  # noqa: F401
from .._options import Certificate, Config, Store  # noqa: F401
from .._values import (  # noqa: F401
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
from ._channel import Channel, Published
from ._files import Files
from ._group_admin import GroupAdmin
from ._groups import Consumer, Job
from ._listener import Listener
from ._mesh import Mesh, join
from ._mqtt import MqttListener
from ._permissions import Invitation, create
from ._receiver import Receiver, Subscription
from ._requests import Request
from ._work import WorkQueue

__all__ = [
    "Channel",
    "Consumer",
    "Files",
    "GroupAdmin",
    "Invitation",
    "Job",
    "Listener",
    "Mesh",
    "MqttListener",
    "Published",
    "Receiver",
    "Request",
    "Subscription",
    "WorkQueue",
    "create",
    "join",
]
