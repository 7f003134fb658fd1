"""What the blocking interface uses in place of `_loop` and `_tasks`: callbacks run in threads.

Under gevent, they run in greenlets, and waits yield to other greenlets.
"""

import inspect
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from time import monotonic
from typing import TypeAlias, TypeVar

from . import _gevent, _hub
from ._guarded import call_site, loop_iterator
from ._native import Pending

__all__ = [
    "TIME_SLICE",
    "Callback",
    "Workers",
    "call",
    "call_site",
    "check_callback",
    "finish",
    "interruptions",
    "loop_iterator",
    "must_exit",
    "new_lock",
    "next_slice",
]

_T = TypeVar("_T")
_R = TypeVar("_R")

Callback: TypeAlias = Callable[[_T], _R]

# Seconds that a greenlet may publish or receive without yielding.
TIME_SLICE = 0.001

_NO_COROUTINES = "peerchannel.blocking cannot run a coroutine: use a plain function"


def finish(operation: Pending[_T]) -> _T:
    """Blocks until an operation ends."""
    return _hub.finish(operation) if _gevent.can_switch() else operation.wait()


def next_slice() -> float:
    """Lets other greenlets run, and returns the `monotonic` time at which to do so again."""
    if _gevent.can_switch():
        _gevent.sleep(0)
    return monotonic() + TIME_SLICE


def interruptions() -> tuple[type[BaseException], ...]:
    """Returns the exceptions after which a `with` block does not wait for unfinished work."""
    return (KeyboardInterrupt, *_gevent.interruptions())


def must_exit(request: SystemExit) -> bool:
    """Whether a worker must pass a `SystemExit` on, because a signal handler may have raised it.

    Handlers run in the main thread, and so in any of its greenlets.
    """
    return _gevent.is_patched("threading")


def new_lock() -> AbstractContextManager[object, None]:
    """Returns a lock for workers. The class is looked up now, because gevent may replace it."""
    return threading.Lock()


def check_callback(callback: object) -> None:
    """Raises `TypeError` unless `call` can run the callback."""
    if not callable(callback):
        raise TypeError(f"expected a function, not {type(callback).__name__}")
    if inspect.iscoroutinefunction(callback):
        raise TypeError(_NO_COROUTINES)


def call(callback: Callback[_T, _R], item: _T) -> _R:
    """Calls a callback. A coroutine as its result is an error, because nothing would run it."""
    try:
        result = callback(item)
    except _gevent.timeouts() as error:
        raise TimeoutError(f"the callback timed out: {error}") from error
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(_NO_COROUTINES)
    return result


class Workers:
    """Daemon threads or greenlets that each run `work` once."""

    def __init__(self, work: Callable[[], None], count: int, name: str) -> None:
        self._work = work
        self._local = threading.local()
        # Before Python 3.13, Ctrl-C during `Thread.join` makes a running thread count as ended.
        self._ended = [threading.Event() for _ in range(count)]
        for ended in self._ended:
            if _gevent.is_patched("threading"):
                _gevent.spawn(partial(self._run, ended), name)
            else:
                threading.Thread(
                    target=self._run_thread, args=(ended,), name=name, daemon=True
                ).start()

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

    def _run_thread(self, ended: threading.Event) -> None:
        try:
            self._run(ended)
        finally:
            _gevent.release_hub()

    def _run(self, ended: threading.Event) -> None:
        self._local.is_worker = True
        try:
            self._work()
        finally:
            ended.set()
