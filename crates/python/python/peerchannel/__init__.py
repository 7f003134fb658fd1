"""Serverless multiparty messaging over QUIC, for asyncio.

    async with peerchannel.join("kitchen", password=password, name="ann") as mesh:
        chat = mesh.channel("chat")
        inbox = chat.subscribe()
        await chat.publish("the tea is ready")
        async for item in inbox:
            print(item)

Start with `join`. `peerchannel.blocking` has the same interface without asyncio.
"""

from . import blocking
from ._asyncio import (
    Channel,
    Consumer,
    Files,
    Job,
    Listener,
    Mesh,
    MqttListener,
    Published,
    Receiver,
    Request,
    Subscription,
    WorkQueue,
    join,
)
from ._errors import (
    Closed,
    DirectError,
    Error,
    FileError,
    ForkError,
    GroupError,
    JoinError,
    LeaveError,
    MemberError,
    MessagesLost,
    MqttError,
    PublishError,
    RequestError,
    RequestTimedOut,
    StoreError,
    TaskFailed,
    TicketError,
    TimedOut,
    WorkError,
)
from ._native import VERSION as _VERSION
from ._native import Message
from ._options import Certificate, Config, Keep, Store, WebSocket
from ._store_folder import StoreFolder
from ._values import (
    ChannelUsage,
    Damage,
    Direct,
    Event,
    FailedFile,
    Gap,
    GroupStatus,
    Incomplete,
    Lagged,
    Loss,
    Member,
    Neighbor,
    Reached,
    ReceivedFile,
    Replies,
    Reply,
    ResolverStatus,
    RuleUsage,
    SentFile,
    Status,
    StoreContents,
    StoredMessage,
    StoreHealth,
    StoreLoss,
    StoreStatus,
    StoreUsage,
    Tally,
    Task,
    Verification,
    WorkerStatus,
)

__version__ = _VERSION

__all__ = [
    "Certificate",
    "Channel",
    "ChannelUsage",
    "Closed",
    "Config",
    "Consumer",
    "Damage",
    "Direct",
    "DirectError",
    "Error",
    "Event",
    "FailedFile",
    "FileError",
    "Files",
    "ForkError",
    "Gap",
    "GroupError",
    "GroupStatus",
    "Incomplete",
    "Job",
    "JoinError",
    "Keep",
    "Lagged",
    "LeaveError",
    "Listener",
    "Loss",
    "Member",
    "MemberError",
    "Mesh",
    "Message",
    "MessagesLost",
    "MqttError",
    "MqttListener",
    "Neighbor",
    "PublishError",
    "Published",
    "Reached",
    "ReceivedFile",
    "Receiver",
    "Replies",
    "Reply",
    "Request",
    "RequestError",
    "RequestTimedOut",
    "ResolverStatus",
    "RuleUsage",
    "SentFile",
    "Status",
    "Store",
    "StoreContents",
    "StoreError",
    "StoreFolder",
    "StoreHealth",
    "StoreLoss",
    "StoreStatus",
    "StoreUsage",
    "StoredMessage",
    "Subscription",
    "Tally",
    "Task",
    "TaskFailed",
    "TicketError",
    "TimedOut",
    "Verification",
    "WebSocket",
    "WorkError",
    "WorkQueue",
    "WorkerStatus",
    "blocking",
    "join",
]

# Tracebacks then show the public names.
for _public in map(globals().get, __all__):
    if isinstance(_public, type) and issubclass(_public, Error):
        _public.__module__ = __name__
