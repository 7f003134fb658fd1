"""The Python side of `src/guard.rs`, which recovers an item that a signal handler discards."""

import sys
from collections.abc import Iterator
from dis import opmap
from types import FrameType
from typing import Any, TypeVar, cast

_R = TypeVar("_R")

_FOR_ITER = opmap["FOR_ITER"]
_GET_ITER = opmap["GET_ITER"]

# The methods through which an item passes on its way to the application.
_READS = ("__next__", "receive")


class Guarded:
    """An item to which a receiver can attach a guard. Copies and pickles omit the guard."""

    __slots__ = ("_guard",)

    def __getstate__(self) -> dict[str, Any]:
        return self.__dict__


def call_site() -> tuple[int, int] | None:
    """Returns the application's instruction that is reading an item, unless it needs no guard.

    A `for` statement needs none, because Python runs no signal handler before it assigns the item.
    """
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and _is_in_package(frame):
        if frame.f_code.co_name not in _READS:
            return None
        frame = frame.f_back
    if frame is None or frame.f_code.co_code[frame.f_lasti] == _FOR_ITER:
        return None
    return id(frame), frame.f_lasti


def loop_iterator(receiver: _R) -> _R:
    """Returns the result of a receiver's `__iter__`.

    A `for` statement gets an iterator without guards, which no other code can reach.
    """
    frame = sys._getframe(1).f_back
    if frame is None or frame.f_code.co_code[frame.f_lasti] != _GET_ITER:
        return receiver
    return cast(_R, _unguarded(receiver))


def _unguarded(receiver: Any) -> Iterator[Any]:
    # No variable holds an item, so an unanswered request fails as soon as the loop drops it.
    try:
        while True:
            yield from receiver._burst
            yield receiver.__next__()
    except StopIteration:
        return


def _is_in_package(frame: FrameType) -> bool:
    module = frame.f_globals.get("__name__")
    return module == __name__ or str(module).startswith("peerchannel.blocking.")
