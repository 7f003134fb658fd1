"""Releases the sockets and file locks that a forked child inherits from its parent's nodes.

A descriptor is ours if it is one of the library's lock files, or a UDP socket with a node's
address. Linux's `/proc` adds two facts: which descriptor of a file holds the lock, and which other
IP sockets the native runtime's epoll instance watches. The child points each of ours at
`/dev/null` instead of closing it, so the native objects that it has inherited never own a number
that could be reused.
"""

import _socket
import os
import re
import stat
import sys
import threading
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address

from . import _native
from ._options import Path

# Seconds that `fork` waits in the parent for the child to release the descriptors.
_RELEASE_WAIT = 5

_PROC = "/proc/self"

# Regular expressions for the names of lock files.
_STORE_LOCKS = r"format|control\.lock|messages\.redb"
_STATE_LOCK = r"[0-9a-f]{64}\.lock"
_DOWNLOAD_LOCK = r"\.[0-9a-f]{64}-[0-9]+\.lock"
_VERSIONS_LOCK = r"\.lock"

# The folder of version records within a download folder.
_VERSIONS = ".peerchannel-versions"

_IP_PROTOCOLS = (b"UDP", b"TCP")

# A descriptor's entry in the `fdinfo` of an epoll instance, with its inode in hexadecimal.
_WATCHED = re.compile(r"^tfd:.* ino:([0-9a-f]+)", re.MULTILINE)

# The library reports an unusable path.
_BAD_PATH = (OSError, TypeError, ValueError)


class Descriptors:
    """Finds the descriptors of this process's nodes, and takes them from a child.

    A path must be added before the library can lock it, because another thread may fork.
    """

    def __init__(self) -> None:
        # The lock files, as a folder and a regular expression for the name.
        self._locks: set[tuple[str, str]] = set()
        self._epoll: int | None = None
        # The forks in progress, by thread.
        self._forks: dict[int, _Fork] = {}

    def add_store(self, folder: Path) -> None:
        self._add(folder, _STORE_LOCKS)

    def add_identity(self, file: Path) -> None:
        with suppress(*_BAD_PATH):
            folder, name = os.path.split(os.path.realpath(file))
            self._add(folder, re.escape(name + ".lock"))
            # In a read-only folder, the key itself is locked.
            if os.path.exists(file) and not os.access(folder, os.W_OK):
                self._add(folder, re.escape(name))

    def add_state_folder(self, folder: Path) -> None:
        self._add(folder, _STATE_LOCK)

    def add_download_folder(self, folder: Path) -> None:
        with suppress(*_BAD_PATH):
            self._add(folder, _DOWNLOAD_LOCK)
            self._add(os.path.join(folder, _VERSIONS), _VERSIONS_LOCK)

    def before_fork(self) -> None:
        pause = _native.before_fork()
        if pause or self._locks:
            # The child looks again, but by then the parent may have closed some of its sockets.
            self._forks[threading.get_ident()] = _Fork(pause, self._watched_inodes())

    def after_fork_in_parent(self) -> None:
        """Waits for the child, so that the parent can rejoin as soon as `fork` returns."""
        if fork := self._forks.pop(threading.get_ident(), None):
            fork.wait_for_child()

    def after_fork_in_child(self) -> None:
        if not (fork := self._forks.pop(threading.get_ident(), None)):
            return
        try:
            fork.sockets |= self._watched_inodes()
            lock_files = None if os.path.isdir(f"{_PROC}/fdinfo") else self._lock_files()
            for descriptor in _open_descriptors():
                with suppress(OSError):
                    status = os.fstat(descriptor)
                    if stat.S_ISSOCK(status.st_mode):
                        is_ours = fork.has_socket(descriptor, status.st_ino)
                    elif lock_files is None:
                        is_ours = stat.S_ISREG(status.st_mode) and self._holds_lock(descriptor)
                    else:
                        is_ours = (status.st_dev, status.st_ino) in lock_files
                    if is_ours:
                        _replace(descriptor)
        finally:
            fork.notify_parent()

    def _add(self, folder: Path, pattern: str) -> None:
        with suppress(*_BAD_PATH):
            self._locks.add((os.path.realpath(folder), pattern))

    def _holds_lock(self, descriptor: int) -> bool:
        folder, name = os.path.split(os.readlink(f"{_PROC}/fd/{descriptor}"))
        patterns = (pattern for at, pattern in self._locks if at == folder)
        is_lock_file = any(re.fullmatch(pattern, name) for pattern in patterns)
        return is_lock_file and " FLOCK " in _info(descriptor)

    def _lock_files(self) -> set[tuple[int, int]]:
        """Returns the device and inode of each lock file that exists."""
        files = set()
        for folder, pattern in self._locks:
            for name in filter(re.compile(pattern).fullmatch, _names_in(folder)):
                with suppress(OSError):
                    status = os.stat(os.path.join(folder, name))
                    files.add((status.st_dev, status.st_ino))
        return files

    def _watched_inodes(self) -> set[int]:
        if self._epoll is None and (marker := _native.runtime_marker()) is not None:
            inode = os.fstat(marker).st_ino
            epolls = filter(_is_epoll, _open_descriptors())
            self._epoll = next((epoll for epoll in epolls if inode in _watched_by(epoll)), None)
        return set() if self._epoll is None else _watched_by(self._epoll)


class _Fork:
    """A fork in progress. It uses `_socket`, whose waits gevent does not make cooperative."""

    def __init__(self, pause: _native.Pause | None, sockets: set[int]) -> None:
        # The inodes of the sockets that the runtime watches.
        self.sockets = sockets
        self._pause = pause
        self._parent, self._child = _socket.socketpair()

    def has_socket(self, descriptor: int, inode: int) -> bool:
        """Whether a socket belongs to a node. Only the child may call this."""
        if inode in self.sockets:
            return _is_ip_socket(descriptor)
        return self._pause is not None and _udp_address(descriptor) in self._pause.addresses

    def wait_for_child(self) -> None:
        try:
            if self._pause:
                self._pause.end()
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
    return [int(name) for name in _names_in(f"{_PROC}/fd") or _names_in("/dev/fd")]


def _names_in(folder: str) -> list[str]:
    try:
        return os.listdir(folder)
    except OSError:
        return []


def _info(descriptor: int) -> str:
    try:
        with open(f"{_PROC}/fdinfo/{descriptor}", "rb") as file:
            return file.read().decode(errors="replace")
    except OSError:
        return ""


def _is_epoll(descriptor: int) -> bool:
    try:
        return os.readlink(f"{_PROC}/fd/{descriptor}") == "anon_inode:[eventpoll]"
    except OSError:
        return False


def _watched_by(epoll: int) -> set[int]:
    return {int(inode, 16) for inode in _WATCHED.findall(_info(epoll))}


def _is_ip_socket(descriptor: int) -> bool:
    """False for the runtime's Unix sockets, one of which the child's own runtime may need."""
    return sys.platform == "linux" and os.getxattr(descriptor, "system.sockprotoname").startswith(
        _IP_PROTOCOLS
    )


def _udp_address(descriptor: int) -> tuple[IPv4Address | IPv6Address, int] | None:
    """Returns the local address of a socket, if it is a UDP socket. It is not thread-safe."""
    # With a default timeout, wrapping the socket would make it non-blocking, in the parent too.
    timeout = _socket.getdefaulttimeout()
    _socket.setdefaulttimeout(None)
    try:
        socket = _socket.socket(fileno=descriptor)
    finally:
        _socket.setdefaulttimeout(timeout)
    try:
        is_ip = socket.family in (_socket.AF_INET, _socket.AF_INET6)
        if not is_ip or socket.type != _socket.SOCK_DGRAM:
            return None
        host, port, *_ = socket.getsockname()
        return ip_address(host.partition("%")[0]), port
    finally:
        socket.detach()


def _replace(descriptor: int) -> None:
    null = os.open(os.devnull, os.O_RDONLY)
    try:
        os.dup2(null, descriptor, inheritable=False)
    finally:
        os.close(null)
