"""The Python side of `src/guard.rs`, which recovers an item that a signal handler discards."""

import sys
from dis import opmap
from types import FrameType
from typing import Any

_FOR_ITER = opmap["FOR_ITER"]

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
    while frame is not None and frame.f_globals.get("__package__") == "peerchannel.blocking":
        if frame.f_code.co_name not in _READS:
            return None
        frame = frame.f_back
    if frame is None or frame.f_code.co_code[frame.f_lasti] == _FOR_ITER:
        return None
    return id(frame), frame.f_lasti
