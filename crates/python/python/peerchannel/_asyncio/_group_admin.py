"""The management of a consumer group and its dead letters."""

from collections.abc import Iterable
from datetime import datetime
from typing import Literal

from .. import _native
from .._loop import finish
from .._options import Seconds
from .._values import DeadLetter, DeadLetters, GroupStatus


class GroupAdmin:
    """A consumer group, from `Mesh.group`. It need not have a running worker.

    A change returns once an archive has stored it. After a timeout it may still take effect.
    Each method raises `GroupError` if it fails.
    """

    def __init__(self, native: _native.GroupAdmin) -> None:
        self._native = native

    async def status(
        self, *, max_backlog: int = 100_000, timeout: Seconds | None = None
    ) -> GroupStatus:
        """Returns the group's state, as `Mesh.groups` does."""
        return await finish(self._native.status(max_backlog, timeout))

    async def pause(self, *, timeout: Seconds | None = None) -> None:
        """Starts no further jobs until `resume`, also across restarts. Running jobs finish."""
        await finish(self._native.pause(timeout))

    async def resume(self, *, timeout: Seconds | None = None) -> None:
        """Ends a `pause`."""
        await finish(self._native.resume(timeout))

    async def reset(
        self,
        start: Literal["oldest", "new"] | Seconds | datetime,
        *,
        timeout: Seconds | None = None,
    ) -> None:
        """Runs every message from `start` on, finished or not, and skips the earlier ones.

        A number is an age. The group keeps its counters and dead letters.
        """
        await finish(self._native.reset(start, timeout))

    async def delete(self, *, timeout: Seconds | None = None) -> None:
        """Deletes the progress and drops the dead letters. All workers must have stopped."""
        await finish(self._native.delete(timeout))

    async def dead_letters(
        self, *, limit: int = 100, timeout: Seconds | None = None
    ) -> DeadLetters:
        """Returns the oldest `limit` dead letters, and the number of all."""
        return await finish(self._native.dead_letters(limit, timeout))

    async def retry_dead_letters(
        self,
        letters: Literal["all"] | Iterable[DeadLetter | str],
        *,
        timeout: Seconds | None = None,
    ) -> int:
        """Sends dead letters back to the group with their keys, and returns their number.

        "all" leaves those that cannot be retried.
        """
        return await finish(self._native.retry_dead_letters(_names(letters), timeout))

    async def drop_dead_letters(
        self,
        letters: Literal["all"] | Iterable[DeadLetter | str],
        *,
        timeout: Seconds | None = None,
    ) -> int:
        """Takes dead letters off the group's list, and returns their number."""
        return await finish(self._native.drop_dead_letters(_names(letters), timeout))


def _names(letters: Iterable[DeadLetter | str]) -> list[str] | None:
    if letters == "all":
        return None
    if isinstance(letters, str):
        raise TypeError('letters must be "all", or a list of dead letters or their names')
    return [letter if isinstance(letter, str) else letter.letter for letter in letters]
