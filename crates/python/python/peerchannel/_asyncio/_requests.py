"""Requests from other members."""

from .. import _native
from .._guarded import Guarded
from .._options import Payload
from .._tasks import Callback, call
from ._listener import describe


class Request(Guarded):
    """A request from another member, who gets an error if it is dropped without an answer."""

    def __init__(self, native: _native.Request) -> None:
        self._native = native
        self._is_answered = False

    @property
    def sender(self) -> str:
        """The requester's node id."""
        return self._native.sender

    @property
    def sender_name(self) -> str:
        """The requester's display name: not unique, and empty if unknown."""
        return self._native.sender_name

    @property
    def payload(self) -> bytes:
        """The body."""
        return self._native.payload

    @property
    def text(self) -> str:
        """The body as text. Invalid UTF-8 becomes U+FFFD."""
        return self.payload.decode(errors="replace")

    async def reply(self, payload: Payload = b"") -> bool:
        """Answers with up to 1 MiB. Returns false if the requester is known to have given up.

        The reply is sent in the background, and leaving the mesh waits for it.

        Raises:
            ValueError: The payload is too large. The request can still be answered.
        """
        is_awaited = self._native.reply(payload)
        self._is_answered = True
        return is_awaited

    async def fail(self, reason: str) -> bool:
        """Like `reply`, but the requester gets a `RequestError`."""
        is_awaited = self._native.fail(reason)
        self._is_answered = True
        return is_awaited

    async def _answer_with(self, handler: "Callback[Request, Payload | None]") -> None:
        try:
            result = await call(handler, self)
            if result is not None or not self._is_answered:
                await self.reply(b"" if result is None else result)
        except BaseException as error:
            if not self._is_answered:
                await self.fail(describe(error))
            raise

    def __repr__(self) -> str:
        sender = self.sender_name or self.sender[:10]
        return f"<Request from {sender!r}, {len(self.payload)} bytes>"
