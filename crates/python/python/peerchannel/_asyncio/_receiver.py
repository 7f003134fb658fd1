"""The iterators over messages, events and everything else that arrives."""

from time import monotonic  # asyncio
from typing import Any, Generic, Self, TypeVar

from .. import _native
from .._errors import Closed, MessagesLost
from .._loop import (
    finish,
    next_slice,  # asyncio
)
from .._native import Message, Pending
from .._options import Seconds
from .._tasks import Callback
from .._values import Loss
from ._listener import Listener, check_listener

_T = TypeVar("_T")


class Receiver(Generic[_T]):
    """An iterator that ends when it is closed or the mesh is left. A `with` block closes it.

    With several readers, each item goes to one of them.
    A wait that times out or that asyncio cancels takes no item. A `KeyboardInterrupt` can lose one,
    because Python may raise it between a call's return and the assignment of its result.
    """

    def __init__(self, native: _native.Receiver[Any], subject: str) -> None:
        self._native: _native.Receiver[_T] = native
        self._subject = subject
        self._slice_ends = 0.0  # asyncio

    async def receive(self, *, timeout: Seconds | None = None) -> _T:
        """Waits for the next item.

        Raises:
            TimedOut: Nothing arrived in time.
            Closed: There will be no more items.
        """
        try:
            return await self.__anext__(timeout)
        except StopAsyncIteration:
            raise Closed(f"{self!r} has ended") from None

    def listen(self, callback: Callback[_T, object], *, concurrency: int = 1) -> Listener:
        """Calls `callback` with each item, in the background. Stopping it closes this receiver.

        Up to `concurrency` calls run at the same time, so only 1 preserves the order.
        For `Subscription.messages`, a loss is logged as a warning instead of raised.
        """
        check_listener(callback, concurrency)
        return Listener(
            self, callback, concurrency=concurrency, stop=self.close, subject=self._subject
        )

    def close(self) -> None:
        """Stops receiving, discards unread items and wakes all readers."""
        self._native.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self, timeout: Seconds | None = None) -> _T:
        # Yielding first means that a cancellation finds no item in hand.  # asyncio
        if monotonic() >= self._slice_ends:  # asyncio
            self._slice_ends = await next_slice()  # asyncio
        item = self._native.next(timeout)
        if isinstance(item, Pending):
            item = await finish(item)
        if item is None:
            raise StopAsyncIteration
        return item

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:  # asyncio
        return self  # asyncio

    async def __aexit__(self, *exception: object) -> None:  # asyncio
        self.close()  # asyncio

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


class _Messages(Receiver[Any]):
    async def __anext__(self, timeout: Seconds | None = None) -> Message:
        item = await super().__anext__(timeout)
        if isinstance(item, Message):
            return item
        error = MessagesLost(item.description.strip("[]"))
        error.report = item
        raise error
