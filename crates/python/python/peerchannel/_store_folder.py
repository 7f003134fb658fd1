"""The tools for a store's folder."""

from collections.abc import Callable
from datetime import datetime, timedelta
from os import fspath

from . import _native, _process
from ._gevent import offload, relay
from ._options import Path
from ._values import StoreContents, StoredMessage, Tally, Verification


class StoreFolder:
    """The folder of a store, which may be running in this or another process.

    Calls block and release the GIL; with asyncio, use `asyncio.to_thread`. Ctrl-C interrupts only
    `export`. Under gevent, they run in a native thread, which an interruption does not stop.
    Failures raise `StoreError`, as does a folder without a store.
    """

    def __init__(self, path: Path) -> None:
        self._path = fspath(path)
        self._native = offload(_native.StoreFolder, path)
        _process.descriptors().add_store(path)

    def __repr__(self) -> str:
        return f"StoreFolder({self._path!r})"

    def contents(self) -> StoreContents:
        """Describes the store from its index."""
        return offload(self._native.contents)

    def verify(self) -> Verification:
        """Verifies every checksum. Damage is returned, not raised."""
        return offload(self._native.verify)

    def export(
        self,
        callback: Callable[[StoredMessage], object],
        *,
        channel: str | None = None,
        pattern: str | None = None,
        latest: bool = False,
    ) -> Tally:
        """Calls `callback` with each message in storage order, or with each `latest` value.

        It covers all channels, unless `channel` or `pattern` is given. Damaged messages are left
        out, and named in the result. An exception from `callback` ends the export and propagates.
        """
        return relay(lambda sink: self._native.export(sink, channel, pattern, latest), callback)

    def back_up(self, target: Path) -> Tally:
        """Copies the archive, without the outbox, into a new or empty folder.

        The copy is a store that can run beside the original.
        """
        return offload(self._native.back_up, target)

    def purge(
        self,
        *,
        channel: str | None = None,
        pattern: str | None = None,
        before: datetime | float | None = None,
    ) -> Tally:
        """Erases the messages and values of a `channel` or a `pattern`; one is required.

        `before`, a `datetime` or a time like `time.time()`, limits it to what was stored earlier.
        This store does not copy them from other archives again, but those keep their own copies.
        """
        if isinstance(before, timedelta):
            raise TypeError("before is a point in time, not a duration")
        if isinstance(before, datetime):
            before = before.timestamp()
        return offload(self._native.purge, channel, pattern, before)

    def acknowledge_loss(self) -> None:
        """Accepts an unidentified loss, so that readers are no longer told of it."""
        offload(self._native.acknowledge_loss)
