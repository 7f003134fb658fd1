"""Callbacks: the workers that run one for each item, and the handle that stops them."""

import os
from collections.abc import AsyncIterator, Callable
from datetime import timedelta
from types import TracebackType
from typing import Any, Self

from .._errors import ForkError, MessagesLost, TimedOut
from .._options import Seconds
from .._process import is_exiting, logger
from .._tasks import Callback, Workers, call, check_callback, interruptions, must_exit, new_lock

# The extension module has the same limit.
_CONCURRENCY_MAX = 65535


class Listener:
    """Runs a callback for each item, until it is stopped or the mesh is left.

    With asyncio, a callback runs in a task of the event loop that started the listener. It may be a
    coroutine function, and must not block. In `peerchannel.blocking`, it runs in a daemon thread,
    or under gevent in a greenlet.
    An exception in a callback is logged to the "peerchannel" logger, and the listener continues.

    The end of an `async with` block stops the listener and waits for the running callbacks.
    After an interruption it does not wait, and asyncio callbacks are cancelled.
    """

    def __init__(
        self,
        items: AsyncIterator[Any],
        callback: Callback[Any, object],
        *,
        concurrency: int,
        stop: Callable[[], None],
        subject: str,
    ) -> None:
        self._items = items
        self._callback = callback
        self._subject = subject
        self._process_id = os.getpid()
        # A list, so that exactly one of several threads can take the function.
        self._stop = [stop]
        self._fatal: BaseException | None = None
        # Held by the one worker that waits for an item, so that an item wakes no other worker.
        self._receiving = new_lock()
        try:
            self._workers = Workers(self._work, concurrency, f"peerchannel: {subject}")
        except BaseException:
            self.stop()
            raise

    def stop(self) -> None:
        """Stops taking items, and returns at once. A callback may call it."""
        try:
            stop = self._stop.pop()
        except IndexError:
            return
        stop()

    async def wait(self, *, timeout: Seconds | None = None) -> None:
        """Waits until the listener has ended and its callbacks have returned.

        If a callback ended the listener with `SystemExit`, this call raises that exception.
        Under gevent, the main greenlet raises it instead.

        Raises:
            TimedOut: The listener still runs.
        """
        seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
        if seconds is not None and not seconds >= 0:
            raise ValueError(f"a duration must be 0 s or more, not {seconds}")
        if self._process_id != os.getpid():
            raise ForkError(f"{self!r} belongs to the parent process: join again after the fork")
        if self._workers.is_current():
            raise RuntimeError("a callback cannot wait for its own listener")
        if not await self._workers.join(seconds):
            raise TimedOut(f"{self!r} did not end within {seconds} s")
        fatal, self._fatal = self._fatal, None
        if fatal:
            raise fatal

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        exception: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.stop()
        try:
            if self._process_id == os.getpid() and not isinstance(exception, interruptions()):
                await self.wait()
        finally:
            self._workers.cancel()

    async def _work(self) -> None:
        try:
            while (item := await self._next()) is not None:
                try:
                    await call(self._callback, item)
                except Exception:
                    logger.exception("the callback for %s failed", self._subject)
                # An idle worker must not keep an unanswered item alive.
                del item
        except interruptions():
            raise
        except ForkError:
            pass  # Unlike a thread, a greenlet survives a fork.
        except SystemExit as request:
            if must_exit(request):
                raise
            # Interpreter exit ends threads in this way.
            if not is_exiting():
                self._fatal = self._fatal or request
        except BaseException as fatal:
            self._fatal = self._fatal or fatal
            logger.exception("%r has ended", self)
        finally:
            self.stop()

    async def _next(self) -> Any:
        async with self._receiving:
            while True:
                try:
                    return await anext(self._items, None)
                except MessagesLost as lost:
                    logger.warning("%s: %s", self._subject, lost)

    def __repr__(self) -> str:
        return f"<Listener for {self._subject}>"


def check_listener(callback: object, concurrency: int) -> None:
    """Checks the arguments of a listener, before anything is opened for it."""
    check_callback(callback)
    if not isinstance(concurrency, int):
        raise TypeError(f"concurrency: expected an integer, not {type(concurrency).__name__}")
    if not 1 <= concurrency <= _CONCURRENCY_MAX:
        raise ValueError(f"concurrency must be 1 to {_CONCURRENCY_MAX}, not {concurrency}")


def describe(error: BaseException) -> str:
    """Returns the reason that other members get for a handler's exception."""
    name = type(error).__name__
    try:
        text = f"{name}: {error}".removesuffix(": ")
    except Exception:
        return name
    return text.encode(errors="backslashreplace").decode()
