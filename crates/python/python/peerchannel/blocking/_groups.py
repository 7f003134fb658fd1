# Generated from _asyncio/_groups.py by tools/generate_blocking.py. Do not edit.
# fmt: off
"""Consumer groups, in which each message goes to one worker that acknowledges it."""

from datetime import datetime
from functools import partial
from types import TracebackType
from typing import Self

from .. import _native
from .._errors import Closed, Error
from .._guarded import Guarded
from .._threads import finish
from .._options import Seconds
from .._process import logger
from .._threads import Callback, call, interruptions
from ._listener import Listener, check_listener, describe
from ._receiver import Receiver

# Seconds that an interrupted `with` block waits for the results of its jobs to be saved.
_INTERRUPTED_TIMEOUT = 3


class Job(Guarded):
    """A message that this worker must `ack` or `fail`, which may take any time.

    An `with` block acknowledges it at its end, or fails it on an exception.
    A job that is garbage collected without a result fails.
    """

    def __init__(self, native: _native.Job, consumer: _native.Consumer) -> None:
        self._native = native
        self._message = native.message()
        # Dropping the consumer would close it, and so fail this job.
        self._consumer = consumer

    @property
    def payload(self) -> bytes:
        """The body."""
        return self._message.payload

    @property
    def text(self) -> str:
        """The body as text. Invalid UTF-8 becomes U+FFFD."""
        return self._message.text

    @property
    def attempt(self) -> int:
        """The number of this attempt, from 1. It can repeat after a crash or in a partition."""
        return self._native.attempt

    @property
    def channel(self) -> str:
        """The channel it was published in."""
        return self._message.channel

    @property
    def key(self) -> bytes:
        """The key it was published with; empty if none."""
        return self._message.key

    @property
    def id(self) -> str | None:
        """The id that the publisher gave it, if any."""
        return self._message.id

    @property
    def headers(self) -> dict[str, str]:
        """The headers, as a new dictionary. It has the first value of a repeated name."""
        return self._message.headers

    @property
    def header_items(self) -> list[tuple[str, str]]:
        """All headers as pairs of a name and a value, in their order."""
        return self._message.header_items

    @property
    def sender(self) -> str:
        """The publisher's node id."""
        return self._message.sender

    @property
    def sender_name(self) -> str:
        """The publisher's display name: not unique, and empty if unknown."""
        return self._message.sender_name

    @property
    def epoch(self) -> int:
        """Identifies the publisher's join."""
        return self._message.epoch

    @property
    def sequence(self) -> int:
        """With `channel`, `sender` and `epoch`, it identifies the message in all attempts."""
        return self._message.sequence

    @property
    def timestamp(self) -> float:
        """When it was published by the publisher's clock, like `time.time()`."""
        return self._message.timestamp

    @property
    def published(self) -> datetime:
        """The same time as a `datetime` in UTC."""
        return self._message.published

    def ack(self) -> None:
        """Acknowledges the message, so that the group does not offer it again.

        It is saved in the background, usually within a second. `Consumer.close` waits for that.

        Raises:
            Closed: The job already has a result, or its consumer is closed.
        """
        self._check(self._native.ack())

    def fail(self, reason: str = "") -> None:
        """Fails this attempt. The group retries the message later, or dead-letters it.

        A dead letter has the first 512 bytes of `reason` in its header "dead-letter-reason".

        Raises:
            Closed: The job already has a result, or its consumer is closed.
        """
        self._check(self._native.fail(reason))

    def retry_after(self, delay: Seconds, reason: str = "") -> None:
        """Fails this attempt like `fail`, with `delay` instead of the group's backoff.

        Raises:
            Closed: The job already has a result, or its consumer is closed.
        """
        self._check(self._native.retry_after(delay, reason))

    def reject(self, reason: str = "") -> None:
        """Dead-letters the message without further attempts.

        Raises:
            Closed: The job already has a result, or its consumer is closed.
        """
        self._check(self._native.reject(reason))

    def release(self) -> None:
        """Returns the job to the group, which offers it again at once. The attempt does not count.

        Use it at shutdown, after `Consumer.stop`.

        Raises:
            Closed: The job already has a result, or its consumer is closed.
        """
        self._check(self._native.release())

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        exception: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if exception is None:
            self._native.ack()
        else:
            self._native.fail(describe(exception))

    def _check(self, was_unfinished: bool) -> None:
        if not was_unfinished:
            raise Closed(f"{self!r} already has a result, or its consumer is closed")

    def __repr__(self) -> str:
        return f"<Job {self.sequence} in {self.channel!r}, attempt {self.attempt}>"


class Consumer:
    """A worker in a consumer group, from `Mesh.consume`. Iterate over its jobs, or call `serve`.

    No job arrives while it holds `concurrency` unfinished ones, so give every job a result.
    Use it in a `with` block, which closes it. Leaving the mesh closes it too.
    Dead letters and messages that the group has lost are logged as warnings.
    """

    def __init__(self, native: _native.Consumer, group: str, concurrency: int) -> None:
        self._native = native
        self._subject = f"jobs of group {group!r}"
        self._jobs = Receiver(native.jobs(), self._subject, partial(Job, consumer=native))
        self._concurrency = concurrency
        self._listener: Listener | None = None

    def receive(self, *, timeout: Seconds | None = None) -> Job:
        """Waits for the next job. A wait that times out or is interrupted takes no job.

        Raises:
            TimedOut: No job arrived in time.
            Closed: There will be no more jobs.
        """
        return self._jobs.receive(timeout=timeout)

    def serve(self, handler: Callback[Job, object]) -> Listener:
        """Calls `handler` with each job in the background, up to `concurrency` at a time.

        Returning acknowledges the job, and an exception fails it, unless the handler has called
        `Job.ack` or `Job.fail`. Stopping the listener stops this consumer.

        Raises:
            ValueError: This consumer already has a handler.
        """

        def run(job: Job) -> None:
            with job:
                call(handler, job)

        check_listener(handler, self._concurrency)
        if self._listener:
            raise ValueError(f"{self!r} already has a handler")
        self._listener = Listener(
            self, run, concurrency=self._concurrency, stop=self.stop, subject=self._subject
        )
        return self._listener

    def stop(self) -> None:
        """Takes no more jobs, which ends the iteration. The jobs it holds can be finished."""
        self._native.stop()

    def close(self) -> None:
        """Stops, waits for the handlers of `serve`, then up to 20 s until results are saved.

        Any other job without a result fails. Closing again does nothing.
        After an interruption, the end of a `with` block does not wait for handlers, and only
        3 s for the results. During any exception it logs its own error instead of raising it.

        Raises:
            GroupError: Results were not saved, so those jobs may run again. Or the start of a new
                group was not saved, or a later consumer of the same group on this node has replaced
                this one.
        """
        self.__exit__(None, None, None)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Job:
        # After a built-in function, Python could run a signal handler with the job in hand.
        return self._jobs.__next__()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        exception: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.stop()
        try:
            if self._listener:
                self._listener.__exit__(kind, exception, traceback)
        except BaseException as error:
            self._save(after=error)
            raise
        self._save(after=exception)

    def _save(self, *, after: BaseException | None) -> None:
        timeout = _INTERRUPTED_TIMEOUT if isinstance(after, interruptions()) else None
        try:
            finish(self._native.close(timeout))
        except Error as error:
            if after is None:
                raise
            logger.warning("%s: %s", self._subject, error)

    def __repr__(self) -> str:
        return f"<Consumer of {self._subject}>"
