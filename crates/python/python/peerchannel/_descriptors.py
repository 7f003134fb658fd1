"""Releases the sockets and file locks that a forked child inherits from its parent's nodes.

Linux lists them in `/proc`; elsewhere nothing is released. A descriptor is ours if it is an IP
socket that the native runtime's epoll instance watches, or if it holds the lock of one of the
library's lock files. The child points each of them at `/dev/null` instead of closing it, so the
native objects that it has inherited never own a number that could be reused.
"""

import _socket
import os
import re
import stat
import sys
import threading
from contextlib import suppress
from fnmatch import fnmatchcase
from glob import escape

from . import _native
from ._options import Path

# Seconds that `fork` waits in the parent for the child to release the descriptors.
_RELEASE_WAIT = 5

_STORE_LOCKS = ["format", "control.lock", "messages.redb"]
_STATE_LOCK = "[0-9a-f]" * 64 + ".lock"
_DOWNLOAD_LOCK = ".*-*.lock"

_IP_PROTOCOLS = (b"UDP", b"TCP")

# A descriptor's entry in the `fdinfo` of an epoll instance, with its inode in hexadecimal.
_WATCHED = re.compile(r"^tfd:.* ino:([0-9a-f]+)", re.MULTILINE)


class Descriptors:
    """Finds the descriptors of this process's nodes, and takes them from a child."""

    def __init__(self) -> None:
        # The lock files, as a folder and a pattern for the name.
        self._locks: set[tuple[str, str]] = set()
        self._epoll: int | None = None
        # The forks in progress, by thread.
        self._forks: dict[int, _Fork] = {}

    def add_store(self, folder: Path) -> None:
        self._add(folder, *_STORE_LOCKS)

    def add_identity(self, file: Path) -> None:
        with suppress(OSError, ValueError):
            folder, name = os.path.split(os.path.realpath(file))
            self._add(folder, escape(name) + ".lock")
            # In a read-only folder, the key itself is locked.
            if not os.access(folder, os.W_OK):
                self._add(folder, escape(name))

    def add_state_folder(self, folder: Path) -> None:
        self._add(folder, _STATE_LOCK)

    def add_download_folder(self, folder: Path) -> None:
        self._add(folder, _DOWNLOAD_LOCK)

    def before_fork(self) -> None:
        # The child looks again, but by then the parent may have closed some of its sockets.
        sockets = self._watched_inodes()
        if sockets or self._locks:
            self._forks[threading.get_ident()] = _Fork(sockets)

    def after_fork_in_parent(self) -> None:
        """Waits for the child, so that the parent can rejoin as soon as `fork` returns."""
        if fork := self._forks.pop(threading.get_ident(), None):
            fork.wait_for_child()

    def after_fork_in_child(self) -> None:
        if not (fork := self._forks.pop(threading.get_ident(), None)):
            return
        try:
            sockets = fork.sockets | self._watched_inodes()
            for descriptor in _open_descriptors():
                with suppress(OSError):
                    if self._is_ours(descriptor, sockets):
                        _replace(descriptor)
        finally:
            fork.notify_parent()

    def _add(self, folder: Path, *patterns: str) -> None:
        # The library reports an unusable path.
        with suppress(OSError, ValueError):
            self._locks |= {(os.path.realpath(folder), pattern) for pattern in patterns}

    def _is_ours(self, descriptor: int, sockets: set[int]) -> bool:
        status = os.fstat(descriptor)
        if stat.S_ISSOCK(status.st_mode):
            return status.st_ino in sockets and _is_ip_socket(descriptor)
        if not stat.S_ISREG(status.st_mode) or " FLOCK " not in _info(descriptor):
            return False
        folder, name = os.path.split(os.readlink(f"/proc/self/fd/{descriptor}"))
        return any(folder == at and fnmatchcase(name, pattern) for at, pattern in self._locks)

    def _watched_inodes(self) -> set[int]:
        if self._epoll is None and (marker := _native.runtime_marker()) is not None:
            inode = os.fstat(marker).st_ino
            epolls = filter(_is_epoll, _open_descriptors())
            self._epoll = next((epoll for epoll in epolls if inode in _watched_by(epoll)), None)
        return set() if self._epoll is None else _watched_by(self._epoll)


class _Fork:
    """A fork in progress. It uses `_socket`, whose waits gevent does not make cooperative."""

    def __init__(self, sockets: set[int]) -> None:
        self.sockets = sockets
        self._parent, self._child = _socket.socketpair()

    def wait_for_child(self) -> None:
        try:
            self._child.close()
            self._parent.settimeout(_RELEASE_WAIT)
            with suppress(OSError):
                self._parent.recv(1)
        finally:
            self._parent.close()

    def notify_parent(self) -> None:
        # Closing would not suffice: the child of a concurrent fork may have this socket too.
        with suppress(OSError):
            self._child.shutdown(_socket.SHUT_WR)
        self._child.close()
        self._parent.close()


def _open_descriptors() -> list[int]:
    try:
        return [int(name) for name in os.listdir("/proc/self/fd")]
    except OSError:
        return []


def _info(descriptor: int) -> str:
    try:
        with open(f"/proc/self/fdinfo/{descriptor}", "rb") as file:
            return file.read().decode(errors="replace")
    except OSError:
        return ""


def _is_epoll(descriptor: int) -> bool:
    try:
        return os.readlink(f"/proc/self/fd/{descriptor}") == "anon_inode:[eventpoll]"
    except OSError:
        return False


def _watched_by(epoll: int) -> set[int]:
    return {int(inode, 16) for inode in _WATCHED.findall(_info(epoll))}


def _is_ip_socket(descriptor: int) -> bool:
    """False for the runtime's Unix sockets, one of which the child's own runtime may need."""
    return sys.platform == "linux" and os.getxattr(descriptor, "system.sockprotoname").startswith(
        _IP_PROTOCOLS
    )


def _replace(descriptor: int) -> None:
    null = os.open(os.devnull, os.O_RDONLY)
    try:
        os.dup2(null, descriptor, inheritable=False)
    finally:
        os.close(null)
