# Generated from _asyncio/_permissions.py by tools/generate_blocking.py. Do not edit.
# fmt: off
"""Meshes whose members have their own rights."""

from collections.abc import Iterable

from .. import _native
from .._threads import finish
from .._options import Path, Seconds


def create(
    mesh: str, member_file: Path, *, owner: str = "owner", seal: str | Iterable[str] = ()
) -> None:
    """Creates a mesh by writing its owner's member file, with which to `join`.

    The file controls the mesh, so keep it secret and back it up.

    Args:
        mesh: The name of the mesh.
        member_file: The file to create.
        owner: The owner's member name.
        seal: The patterns of the channels to encrypt, so that members and archives without the
            right to read them see only ciphertext. They cannot be changed later.

    Raises:
        FileError: The file exists, or cannot be written.
    """
    _native.create(mesh, member_file, owner, [seal] if isinstance(seal, str) else list(seal))


class Invitation:
    """A single-use ticket, from `Mesh.invite_member`. It is valid only while the node is joined."""

    def __init__(self, native: _native.Invitation) -> None:
        self._native = native

    @property
    def ticket(self) -> str:
        """The ticket for `join`. It is a secret until it is used."""
        return self._native.ticket

    def enrolled(self, *, timeout: Seconds | None = None) -> None:
        """Waits until the newcomer has its certificate.

        Raises:
            TicketError: The ticket has expired or was cancelled.
        """
        finish(self._native.enrolled(timeout))

    def cancel(self) -> None:
        """Invalidates the ticket, unless it has been used."""
        self._native.cancel()
