"""Waits for native operations in an asyncio event loop."""

import asyncio
import functools
import threading
import weakref
from collections.abc import Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager, suppress
from time import monotonic
from typing import Any, ParamSpec, TypeVar

from ._native import Pending, Wakeups

_T = TypeVar("_T")
_P = ParamSpec("_P")
_C = TypeVar("_C", bound=AbstractAsyncContextManager[Any, None])

# Seconds that a task may publish or receive without yielding. A yield costs about 1 % of that.
TIME_SLICE = 0.001

# Seconds until the relay thread notices that its loop is closed.
_RELAY_INTERVAL = 0.5

_Waiters = dict[int, asyncio.Future[None]]

_loops: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, tuple[Wakeups, _Waiters]]
_loops = weakref.WeakKeyDictionary()


async def finish(operation: Pending[_T]) -> _T:
    """Polls an operation until it ends. Its result is returned in the step that produces it."""
    loop = asyncio.get_running_loop()
    wakeups, waiters = _loops.get(loop) or _register(loop)
    try:
        while isinstance(result := operation.poll(wakeups), Pending):
            waiters[id(operation)] = woken = loop.create_future()
            await woken
        return result
    finally:
        waiters.pop(id(operation), None)
        operation.cancel()


async def next_slice() -> float:
    """Lets other tasks run, and returns the `monotonic` time at which to do so again."""
    await asyncio.sleep(0)
    return monotonic() + TIME_SLICE


def call_site() -> tuple[int, int] | None:
    """Returns `None`: an item needs no guard, because no signal handler runs after an `await`."""
    return None


def loop_iterator(receiver: _T) -> _T:
    """Returns the receiver. An asynchronous generator would be no faster, and needs closing."""
    return receiver


def _register(loop: asyncio.AbstractEventLoop) -> tuple[Wakeups, _Waiters]:
    # A task that still waited when its loop was closed keeps the loop alive through `waiters`.
    for reference in _loops.keyrefs():
        if (other := reference()) is not None and other.is_closed():
            _loops.pop(other, None)
    wakeups = Wakeups()
    waiters: _Waiters = {}
    try:
        loop.add_reader(wakeups.fileno(), lambda: _wake(waiters, wakeups.take()))
    except (AttributeError, NotImplementedError):  # Windows
        arguments = (weakref.ref(loop), wakeups, waiters)
        threading.Thread(target=_relay, args=arguments, name="peerchannel", daemon=True).start()
    _loops[loop] = wakeups, waiters
    return wakeups, waiters


def _wake(waiters: _Waiters, tokens: list[int]) -> None:
    for token in tokens:
        if (woken := waiters.get(token)) and not woken.done():
            woken.set_result(None)


def _relay(
    reference: weakref.ref[asyncio.AbstractEventLoop], wakeups: Wakeups, waiters: _Waiters
) -> None:
    """Forwards wakeups to a loop that cannot watch a file descriptor."""
    while True:
        tokens = wakeups.wait(_RELAY_INTERVAL)
        if (loop := reference()) is None or loop.is_closed():
            return
        if tokens:
            with suppress(RuntimeError):  # closed since the check
                loop.call_soon_threadsafe(_wake, waiters, tokens)
        del loop


class Opening(Coroutine[Any, Any, _C]):
    """A coroutine that can also be used in `async with`, which then closes its result."""

    def __init__(self, coroutine: Coroutine[Any, Any, _C]) -> None:
        self._coroutine = coroutine

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *arguments: Any) -> Any:
        return self._coroutine.throw(*arguments)

    def close(self) -> None:
        self._coroutine.close()

    def __await__(self) -> Generator[Any, None, _C]:
        return self._coroutine.__await__()

    async def __aenter__(self) -> _C:
        self._opened = await self._coroutine
        return self._opened

    async def __aexit__(self, *exception: Any) -> None:
        await self._opened.__aexit__(*exception)


def opening(function: Callable[_P, Coroutine[Any, Any, _C]]) -> Callable[_P, Opening[_C]]:
    """Makes a coroutine function return an `Opening`."""

    @functools.wraps(function)
    def wrapper(*args: _P.args, **kwargs: _P.kwargs) -> Opening[_C]:
        return Opening(function(*args, **kwargs))

    return wrapper
