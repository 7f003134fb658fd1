"""What lasts as long as the process: the joined meshes, the log thread, exit and fork hooks."""

import atexit
import logging
import os
import sys
import threading
from contextlib import suppress

from . import _gevent, _hub, _native
from ._descriptors import Descriptors
from ._errors import LeaveError
from ._options import Seconds
from ._threads import finish

logger = logging.getLogger("peerchannel")

_LOG_THREAD = "peerchannel-log"

# Seconds that interpreter exit waits for the log thread's handlers.
_LOG_WAIT = 1

# Seconds between checks for log records under gevent, where the native wait would block the hub.
_LOG_INTERVAL = 0.1


class _Process:
    """The state that a forked child must not inherit."""

    def __init__(self) -> None:
        # With their leave timeouts. Holding them keeps garbage collection from losing messages.
        self.meshes: dict[_native.Mesh, Seconds | None] = {}
        self.descriptors = Descriptors()
        self.is_exiting = False
        self._log = _native.Log()
        self._starting = threading.RLock()
        # Held by the log thread while it runs handlers, which may themselves join or leave a mesh.
        self._forwarding = threading.Lock()
        self._is_log_started = False

    def start_log(self) -> None:
        self._log.set_level(logger.getEffectiveLevel())
        with self._starting:
            if self._is_log_started:
                return
            self._is_log_started = True
            if _gevent.is_patched("threading"):
                # The first lock may predate the patch.
                self._forwarding = threading.Lock()
                _gevent.spawn(self._poll_log, _LOG_THREAD)
                return
            # From Python 3.12 no thread starts at exit. `left` flushes the log anyway.
            with suppress(RuntimeError):
                threading.Thread(target=self._forward_log, name=_LOG_THREAD, daemon=True).start()

    def flush_log(self) -> None:
        for level, message in self._log.take():
            logger.log(level, "%s", message)

    def wait_for_log_thread(self) -> None:
        """Lets it finish the records that it has taken, which exit would otherwise lose."""
        if self._forwarding.acquire(timeout=_LOG_WAIT):
            self._forwarding.release()

    def _forward_log(self) -> None:
        while True:
            self._log.wait()
            with self._forwarding:
                self.flush_log()

    def _poll_log(self) -> None:
        # A greenlet survives a fork.
        while self is _current:
            with self._forwarding:
                self.flush_log()
            _gevent.sleep(_LOG_INTERVAL)


_current = _Process()


def descriptors() -> Descriptors:
    """Returns the record of what a forked child must release."""
    return _current.descriptors


def is_exiting() -> bool:
    """Whether interpreter exit has begun to leave the meshes."""
    return _current.is_exiting


def joining() -> None:
    """Forwards the library's log, at the level that the `peerchannel` logger has now."""
    _current.start_log()


def joined(mesh: _native.Mesh, leave_timeout: Seconds | None) -> None:
    """Keeps a mesh joined until it is left or the interpreter exits."""
    _current.meshes[mesh] = leave_timeout


def is_joined(mesh: _native.Mesh) -> bool:
    """False once the mesh is left, and in a forked child."""
    return mesh in _current.meshes


def left(mesh: _native.Mesh, uncommitted: int) -> LeaveError | None:
    """Forgets a mesh. Returns the error for its lost messages, to the first caller only."""
    is_first = _current.meshes.pop(mesh, _current) is not _current
    _current.flush_log()
    if not (is_first and uncommitted):
        return None
    error = LeaveError(
        f"left {mesh.mesh_name!r} with {uncommitted} published "
        f"{'message' if uncommitted == 1 else 'messages'} that no other member acknowledged"
    )
    error.uncommitted = uncommitted
    return error


def _leave_all() -> None:
    _current.is_exiting = True
    _native.begin_exit()
    meshes = dict(_current.meshes)
    if not isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
        with suppress(KeyboardInterrupt):
            # All are started first, so that their timeouts overlap.
            for flush in [mesh.flush(timeout) for mesh, timeout in meshes.items()]:
                finish(flush)
    _hub.end_waiters()
    with suppress(KeyboardInterrupt):
        # These waits do not yield, because a greenlet that still uses a mesh would raise `Closed`.
        for mesh, leave in [(mesh, mesh.leave()) for mesh in meshes]:
            if error := left(mesh, leave.wait()):
                logger.warning("%s", error)
        _current.wait_for_log_thread()


def _after_fork() -> None:
    global _current
    inherited, _current = _current, _Process()
    _native.after_fork()
    _hub.after_fork()
    inherited.descriptors.after_fork_in_child()


atexit.register(_leave_all)
if sys.platform != "win32":
    os.register_at_fork(
        before=lambda: descriptors().before_fork(),
        after_in_parent=lambda: descriptors().after_fork_in_parent(),
        after_in_child=_after_fork,
    )
