"""What lasts as long as the process: the joined meshes, the log thread, exit and fork hooks."""

import atexit
import logging
import os
import sys
import threading
from contextlib import suppress

from . import _native
from ._errors import LeaveError
from ._options import Seconds

logger = logging.getLogger("peerchannel")

# Seconds that interpreter exit waits for the log thread's handlers.
_LOG_WAIT = 1


class _Process:
    """The state that a forked child must not inherit."""

    def __init__(self) -> None:
        # With their leave timeouts. Holding them keeps garbage collection from losing messages.
        self.meshes: dict[_native.Mesh, Seconds | None] = {}
        self._log = _native.Log()
        self._starting = threading.RLock()
        # Held by the log thread while it runs handlers, which may themselves join or leave a mesh.
        self._forwarding = threading.Lock()
        self._log_thread: threading.Thread | None = None

    def start_log(self) -> None:
        self._log.set_level(logger.getEffectiveLevel())
        with self._starting:
            if self._log_thread is None:
                self._log_thread = threading.Thread(
                    target=self._forward_log, name="peerchannel-log", daemon=True
                )
                # From Python 3.12 no thread starts at exit. `left` flushes the log anyway.
                with suppress(RuntimeError):
                    self._log_thread.start()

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


_current = _Process()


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
    _native.begin_exit()
    meshes = dict(_current.meshes)
    if not isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
        with suppress(KeyboardInterrupt):
            # All are started first, so that their timeouts overlap.
            for flush in [mesh.flush(timeout) for mesh, timeout in meshes.items()]:
                flush.wait()
    with suppress(KeyboardInterrupt):
        for mesh, leave in [(mesh, mesh.leave()) for mesh in meshes]:
            if error := left(mesh, leave.wait()):
                logger.warning("%s", error)
        _current.wait_for_log_thread()


def _after_fork() -> None:
    global _current
    _native.after_fork()
    _current = _Process()


atexit.register(_leave_all)
if sys.platform != "win32":
    os.register_at_fork(after_in_child=_after_fork)
