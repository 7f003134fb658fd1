"""Waits that let other greenlets run, in a program that gevent has monkey-patched.

A program may patch before or after it imports this package, so every decision is made at the time
of the call. No greenlet switch happens while native code is on the stack.
"""

import sys
from _queue import SimpleQueue
from collections.abc import Callable
from typing import Any, TypeVar

_T = TypeVar("_T")
_R = TypeVar("_R")

# Items that `relay` passes between threads at once.
_BATCH_ITEMS = 64


def is_patched(module: str) -> bool:
    """Whether gevent has replaced the blocking functions of a standard module."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched(module))


def can_switch() -> bool:
    """Whether a wait should yield to other greenlets. The hub cannot, as in a signal handler."""
    if (hub := _existing_hub()) is None:
        return False
    import gevent

    return gevent.getcurrent() is not hub


def release_hub() -> None:
    """Closes the event loop of a native thread that is ending, which gevent leaves open."""
    if (hub := _existing_hub()) is not None:
        hub.destroy(destroy_loop=True)


def _existing_hub() -> Any:
    """Returns this thread's hub in a patched program. Without one, it has no other greenlets."""
    if not (is_patched("socket") or is_patched("threading")):
        return None
    from gevent._hub_local import get_hub_if_exists

    return get_hub_if_exists()


def timeouts() -> tuple[type[BaseException], ...]:
    """Returns `gevent.Timeout` if gevent is in use. It is not an `Exception`."""
    return _loaded("gevent.timeout", "Timeout")


def interruptions() -> tuple[type[BaseException], ...]:
    """Returns the exceptions with which gevent interrupts a greenlet, if it is in use."""
    return timeouts() + _loaded("greenlet", "GreenletExit")


def _loaded(module: str, name: str) -> tuple[type[BaseException], ...]:
    found = getattr(sys.modules.get(module), name, None)
    return (found,) if found else ()


def spawn(work: Callable[[], None], name: str) -> None:
    """Starts a greenlet. Unlike a patched thread, it passes Ctrl-C on to the main greenlet."""
    import gevent

    gevent.spawn(work).name = name


def sleep(seconds: float) -> None:
    """Lets other greenlets run, without keeping the hub from running out of work."""
    import gevent

    gevent.sleep(seconds, ref=False)


def offload(function: Callable[..., _R], *arguments: object) -> _R:
    """Calls a function that blocks, in a native thread if other greenlets should run meanwhile."""
    if not can_switch():
        return function(*arguments)
    import gevent

    return gevent.get_hub().threadpool.apply(_capture, (function, *arguments))()  # type: ignore[no-any-return]


def relay(produce: Callable[[Callable[[_T], object]], _R], consume: Callable[[_T], object]) -> _R:
    """Like `offload(produce, consume)`, but `consume` runs in the calling greenlet."""
    if not can_switch():
        return produce(consume)
    from gevent.threadpool import ThreadPool

    batch: list[_T] = []
    # Whether `batch` is full or `produce` has ended, and whether `produce` should go on.
    filled, proceed = SimpleQueue[bool](), SimpleQueue[bool]()

    def collect(item: _T) -> None:
        batch.append(item)
        if len(batch) == _BATCH_ITEMS:
            filled.put(True)
            if not proceed.get():
                raise InterruptedError

    def run() -> Callable[[], _R]:
        outcome = _capture(produce, collect)
        filled.put(False)
        return outcome

    # A pool of its own, because one thread waits for the other.
    pool = ThreadPool(2)
    try:
        producing = pool.spawn(run)
        while True:
            has_more = pool.apply(filled.get)
            for item in batch:
                consume(item)
            if not has_more:
                return producing.get()()  # type: ignore[no-any-return]
            batch.clear()
            proceed.put(True)
    finally:
        proceed.put(False)
        filled.put(False)
        pool.kill()


def _capture(function: Callable[..., _R], *arguments: object) -> Callable[[], _R]:
    """Returns a function that replays the call's outcome. A pool would print an exception."""
    try:
        result = function(*arguments)
    except Exception as error:
        failure = error

        def fail() -> _R:
            raise failure

        return fail
    return lambda: result
