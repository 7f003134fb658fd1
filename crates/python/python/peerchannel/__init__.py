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
from ._asyncio import Channel, Mesh, Published, Receiver, Request, Subscription, join
from ._errors import (
    Closed,
    DirectError,
    Error,
    ForkError,
    JoinError,
    LeaveError,
    MessagesLost,
    PublishError,
    RequestError,
    RequestTimedOut,
    StoreError,
    TicketError,
    TimedOut,
)
from ._native import VERSION as _VERSION
from ._native import Message
from ._options import Certificate, Config, Keep, Store
from ._store_folder import StoreFolder
from ._values import (
    ChannelUsage,
    Damage,
    Direct,
    Event,
    Gap,
    Incomplete,
    Lagged,
    Loss,
    Member,
    Neighbor,
    Reached,
    Replies,
    Reply,
    ResolverStatus,
    RuleUsage,
    Status,
    StoreContents,
    StoredMessage,
    StoreHealth,
    StoreLoss,
    StoreStatus,
    StoreUsage,
    Tally,
    Verification,
)

__version__ = _VERSION

__all__ = [
    "Certificate",
    "Channel",
    "ChannelUsage",
    "Closed",
    "Config",
    "Damage",
    "Direct",
    "DirectError",
    "Error",
    "Event",
    "ForkError",
    "Gap",
    "Incomplete",
    "JoinError",
    "Keep",
    "Lagged",
    "LeaveError",
    "Loss",
    "Member",
    "Mesh",
    "Message",
    "MessagesLost",
    "Neighbor",
    "PublishError",
    "Published",
    "Reached",
    "Receiver",
    "Replies",
    "Reply",
    "Request",
    "RequestError",
    "RequestTimedOut",
    "ResolverStatus",
    "RuleUsage",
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
    "TicketError",
    "TimedOut",
    "Verification",
    "blocking",
    "join",
]

# Tracebacks then show the public names.
for _public in map(globals().get, __all__):
    if isinstance(_public, type) and issubclass(_public, Error):
        _public.__module__ = __name__
