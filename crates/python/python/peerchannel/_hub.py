"""Resumes the greenlets that wait for native operations, through the event loop of gevent's hub.

It imports gevent only when it is used.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, TypeVar

from ._native import Pending, Wakeups

_T = TypeVar("_T")

# Seconds between a hub's checks for wakeups that an exception from a signal handler has lost.
_WATCHDOG_INTERVAL = 0.25

# Seconds that the relay thread sleeps at a time. Any value works.
_RELAY_INTERVAL = 3600

# The event mask of a watcher for readability.
_READ = 1


def finish(operation: Pending[_T]) -> _T:
    """Polls an operation until it ends."""
    import gevent.event

    hub, woken = gevent.get_hub(), gevent.event.Event()
    waiters = _waiters.get(hub) or _Waiters(hub)
    try:
        waiters.events[id(operation)] = woken
        while isinstance(result := operation.poll(waiters.source.wakeups), Pending):
            waiters.wait(woken)
        return result
    finally:
        waiters.events.pop(id(operation), None)
        if not waiters.events:
            waiters.close()
        operation.cancel()


def end_waiters() -> None:
    """Ends the greenlets that now wait in `finish` silently, as exit does to threads."""
    if waiters := _detach_waiters():
        waiters.is_ending = True
        for woken in waiters.events.values():
            woken.set()


def after_fork() -> None:
    """Never resumes the greenlets that now wait in `finish`, as a fork does to threads."""
    _relays.clear()
    if waiters := _detach_waiters():
        waiters.is_abandoned = True
        # Deferred, because a child shares its parent's event loop until gevent resets it.
        waiters.hub.loop.run_callback(waiters.close)


def _detach_waiters() -> "_Waiters | None":
    if not _waiters:
        return None
    import gevent

    return _waiters.pop(gevent.get_hub(), None)


class _Waiters:
    """The greenlets of one hub that wait for an operation. It exists only while there are any."""

    def __init__(self, hub: Any) -> None:
        self.hub = hub
        self.source = _Socket(hub.loop) if hasattr(Wakeups, "fileno") else _Relayed(hub.loop)
        self.events: dict[int, Any] = {}
        self.is_ending = self.is_abandoned = False
        self._is_waking = self._is_closed = False
        self._watchdog = hub.loop.timer(_WATCHDOG_INTERVAL, _WATCHDOG_INTERVAL)
        _waiters[hub] = self
        self._watchdog.start(self._wake)
        self.source.watch(self._wake)

    def wait(self, woken: Any) -> None:
        from gevent import GreenletExit

        woken.wait()
        woken.clear()
        while self.is_abandoned:
            self.hub.switch()
        if self.is_ending:
            raise GreenletExit

    def close(self) -> None:
        if _waiters.get(self.hub) is self:
            del _waiters[self.hub]
        if not self._is_closed:
            self._is_closed = True
            self.source.close()
            self._watchdog.stop()
            self._watchdog.close()

    def _wake(self) -> None:
        if self._is_closed:
            return
        self.source.watch(self._wake)
        was_interrupted, self._is_waking = self._is_waking, True
        tokens = self.source.take()
        for token in list(self.events) if was_interrupted else tokens:
            if woken := self.events.get(token):
                woken.set()
        self._is_waking = False


_waiters: dict[Any, _Waiters] = {}


class _Socket:
    """Wakeups that the hub notices by watching a socket."""

    def __init__(self, loop: Any) -> None:
        self.wakeups = Wakeups()
        self._watcher = loop.io(self.wakeups.fileno(), _READ)

    def watch(self, wake: Callable[[], None]) -> None:
        """Starts the watcher, or restarts it: gevent stops it if its callback raises."""
        if not self._watcher.active:
            self._watcher.start(wake)

    def take(self) -> list[int]:
        return self.wakeups.take()

    def close(self) -> None:
        self._watcher.stop()
        self._watcher.close()


class _Relayed:
    """Wakeups that a native thread passes to the hub, on Windows, where they have no socket."""

    def __init__(self, loop: Any) -> None:
        if not _relays:
            _relays.append(_Relay())
        self._relay = _relays[0]
        self.wakeups = self._relay.wakeups
        self._loop = loop
        self._tokens = deque[int]()

    def watch(self, wake: Callable[[], None]) -> None:
        self._relay.receivers[self] = wake

    def take(self) -> list[int]:
        return [self._tokens.popleft() for _ in range(len(self._tokens))]

    def close(self) -> None:
        self._relay.receivers.pop(self, None)

    def receive(self, tokens: list[int], wake: Callable[[], None]) -> None:
        """Runs in the relay thread."""
        self._tokens.extend(tokens)
        try:
            # Uses the loop's own async watcher. Closing a signaled one fails with libuv.
            self._loop.run_callback_threadsafe(wake)
        except (AttributeError, ValueError):  # The loop was destroyed.
            self.close()


class _Relay:
    """A native thread that passes all tokens to every hub, which ignores those of the others."""

    def __init__(self) -> None:
        from gevent.monkey import get_original

        self.wakeups = Wakeups()
        self.receivers: dict[_Relayed, Callable[[], None]] = {}
        get_original("_thread", "start_new_thread")(self._run, ())

    def _run(self) -> None:
        while True:
            tokens = self.wakeups.wait(_RELAY_INTERVAL)
            for receiver, wake in self.receivers.copy().items():
                receiver.receive(tokens, wake)


# The first entry is the process's relay. A list, so that threads which race agree on one.
_relays: list[_Relay] = []
