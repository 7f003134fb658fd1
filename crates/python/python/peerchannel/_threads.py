"""What the blocking interface uses in place of `_loop` and `_tasks`: callbacks run in threads."""

import inspect
import threading
from collections.abc import Callable
from threading import Lock
from time import monotonic
from typing import TypeAlias, TypeVar

from ._native import Pending

__all__ = ["INTERRUPTIONS", "Callback", "Lock", "Workers", "call", "check_callback", "finish"]

_T = TypeVar("_T")
_R = TypeVar("_R")

Callback: TypeAlias = Callable[[_T], _R]

INTERRUPTIONS = (KeyboardInterrupt,)
"""The exceptions after which a `with` block does not wait for unfinished work."""

_NO_COROUTINES = "peerchannel.blocking cannot run a coroutine: use a plain function"


def finish(operation: Pending[_T]) -> _T:
    """Blocks until an operation ends."""
    return operation.wait()


def check_callback(callback: object) -> None:
    """Raises `TypeError` unless `call` can run the callback."""
    if not callable(callback):
        raise TypeError(f"expected a function, not {type(callback).__name__}")
    if inspect.iscoroutinefunction(callback):
        raise TypeError(_NO_COROUTINES)


def call(callback: Callback[_T, _R], item: _T) -> _R:
    """Calls a callback. A coroutine as its result is an error, because nothing would run it."""
    result = callback(item)
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(_NO_COROUTINES)
    return result


class Workers:
    """Daemon threads that each run `work` once."""

    def __init__(self, work: Callable[[], None], count: int, name: str) -> None:
        self._work = work
        self._local = threading.local()
        # Before Python 3.13, Ctrl-C during `Thread.join` makes a running thread count as ended.
        self._ended = [threading.Event() for _ in range(count)]
        for ended in self._ended:
            threading.Thread(target=self._run, args=(ended,), name=name, daemon=True).start()

    def is_current(self) -> bool:
        """Whether the caller is one of the workers."""
        return hasattr(self._local, "is_worker")

    def join(self, timeout: float | None) -> bool:
        """Waits for all workers. Returns false if the time is up first."""
        if timeout is None:
            return all(ended.wait() for ended in self._ended)
        deadline = monotonic() + min(timeout, threading.TIMEOUT_MAX)
        return all(ended.wait(deadline - monotonic()) for ended in self._ended)

    def cancel(self) -> None:
        """Does nothing, because a thread cannot be interrupted."""

    def _run(self, ended: threading.Event) -> None:
        self._local.is_worker = True
        try:
            self._work()
        finally:
            ended.set()
