"""What the blocking interface uses in place of an event loop."""

from typing import TypeVar

from ._native import Pending

_T = TypeVar("_T")


def finish(operation: Pending[_T]) -> _T:
    """Blocks until an operation ends."""
    return operation.wait()
