"""Sending and receiving files and folders."""

from .. import _native
from .._loop import finish
from .._options import Path, Seconds
from .._values import FailedFile, Member, ReceivedFile, SentFile
from ._receiver import Receiver


class Files(Receiver[ReceivedFile | FailedFile]):
    """The exchange of files in one channel, from `Mesh.files`.

    With a folder, it downloads what members offer, and yields the outcome of each download.
    Read these: while 1024 are unread, further transfers wait.
    Closing or dropping it ends all offers and transfers. An interrupted download resumes when the
    file is offered again.
    """

    def __init__(self, native: _native.Files, channel: str, *, has_folder: bool) -> None:
        super().__init__(native.downloads, f"files in {channel!r}")
        self._files = native
        self._has_folder = has_folder

    async def send(
        self,
        path: Path,
        *,
        to: Member | str | None = None,
        count: int = 1,
        timeout: Seconds | None = None,
    ) -> SentFile:
        """Offers a file or folder, and waits until it is stored.

        The offer outlasts the call, even after a timeout, so keep the file unchanged at its path.
        An offer to all members also reaches those that join later.

        Args:
            path: A file or a folder of up to 512 GiB.
            to: The only member that may fetch it: a `Member`, a node id or a name.
            count: Without `to`, how many members to wait for. With 0 it only makes the offer.
            timeout: A limit on finding `to`, and one on the transfer. Hashing is not counted.

        Raises:
            FileError: The path cannot be read, the file changed or is superseded, or `to`
                declined it.
            MemberError: The name is unknown or ambiguous.
        """
        return await finish(self._files.send(path, to, count, timeout))

    async def __anext__(self, timeout: Seconds | None = None) -> ReceivedFile | FailedFile:
        if not self._has_folder:
            raise ValueError("nothing is received without a folder: use files(folder=...)")
        return await super().__anext__(timeout)

    def __repr__(self) -> str:
        return f"<Exchange of {self._subject}>"
