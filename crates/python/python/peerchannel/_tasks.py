"""Runs callbacks in asyncio tasks. `_threads` has the same names for the blocking interface."""

import asyncio
import inspect
import signal
from asyncio import CancelledError
from collections.abc import Awaitable, Callable, Coroutine
from traceback import walk_tb
from typing import Any, TypeAlias, TypeVar

__all__ = [
    "Callback",
    "Workers",
    "call",
    "check_callback",
    "interruptions",
    "must_exit",
    "new_lock",
]

_T = TypeVar("_T")
_R = TypeVar("_R")

Callback: TypeAlias = Callable[[_T], Awaitable[_R] | _R]
"""A function or a coroutine function."""

# An event loop holds its tasks only weakly.
_running: set[asyncio.Task[None]] = set()


def interruptions() -> tuple[type[BaseException], ...]:
    """Returns the exceptions after which a `with` block does not wait for unfinished work."""
    return (KeyboardInterrupt, CancelledError)


def must_exit(request: SystemExit) -> bool:
    """Whether a worker must pass a `SystemExit` on, because a signal handler raised it."""
    handlers = map(signal.getsignal, signal.valid_signals())
    codes = {getattr(handler, "__code__", None) for handler in handlers}
    return any(frame.f_code in codes for frame, _ in walk_tb(request.__traceback__))


def new_lock() -> asyncio.Lock:
    """Returns a lock for workers."""
    return asyncio.Lock()


def check_callback(callback: object) -> None:
    """Raises `TypeError` unless `call` can run the callback."""
    if not callable(callback):
        raise TypeError(f"expected a function, not {type(callback).__name__}")


async def call(callback: Callback[_T, _R], item: _T) -> _R:
    """Calls a callback, and awaits its result if necessary."""
    try:
        result = callback(item)
        return await result if inspect.isawaitable(result) else result
    except CancelledError as error:
        if (task := asyncio.current_task()) and task.cancelling():
            raise
        raise RuntimeError("the callback awaited something that was cancelled") from error


class Workers:
    """Tasks of the running event loop that each run `work` once."""

    def __init__(
        self, work: Callable[[], Coroutine[Any, Any, None]], count: int, name: str
    ) -> None:
        loop = asyncio.get_running_loop()
        self._tasks = [loop.create_task(work(), name=name) for _ in range(count)]
        for task in self._tasks:
            _running.add(task)
            task.add_done_callback(_running.discard)

    def is_current(self) -> bool:
        """Whether the caller is one of the workers."""
        return asyncio.current_task() in self._tasks

    async def join(self, timeout: float | None) -> bool:
        """Waits for all workers. Returns false if the time is up first."""
        _, unfinished = await asyncio.wait(self._tasks, timeout=timeout)
        return not unfinished

    def cancel(self) -> None:
        """Interrupts the workers."""
        for task in self._tasks:
            task.cancel()
