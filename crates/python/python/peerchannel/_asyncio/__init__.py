"""The asyncio interface.

The package `blocking` is generated from this one by `tools/generate_blocking.py`, which removes
`async`, `await` and the lines that end in "# asyncio". Write docstrings that suit both.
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
