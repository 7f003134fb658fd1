"""Work queues, whose tasks each run on one of the members that serve them."""

from .. import _native
from .._loop import finish
from .._options import Payload, Seconds
from .._tasks import Callback, call
from .._values import Task
from ._listener import Listener, check_listener, describe
from ._receiver import Receiver


class WorkQueue:
    """A queue of tasks in a channel that carries nothing else, from `Mesh.work_queue`.

    A task runs at least once, as long as its submitter stays joined. If its worker leaves, another
    takes it over at once, and after a crash within 15 s. Two workers may run it at the same time,
    for example during a partition, so make handlers idempotent.
    """

    def __init__(self, native: _native.WorkQueue, channel: str) -> None:
        self._native = native
        self._channel = channel

    async def submit(self, payload: Payload, *, timeout: Seconds | None = None) -> bytes:
        """Submits a task, and returns its result. It waits while there is no worker.

        A timeout or an interruption does not cancel the task.

        Raises:
            TaskFailed: The handler raised an exception.
            WorkError: 16,384 tasks, or 64 MiB of their payloads, are already open.
            PublishError: The payload is too large.
        """
        return await finish(self._native.submit(payload, timeout))

    def serve(self, handler: Callback[Task, Payload | None], *, concurrency: int = 1) -> Listener:
        """Runs up to `concurrency` tasks at a time, in the background.

        The submitter gets what `handler` returns, or `TaskFailed` if it raises an exception.
        A stopped listener finishes the tasks that it has claimed.

        Raises:
            ValueError: This node already serves the queue.
        """

        async def run(claim: _native.Claim) -> None:
            try:
                if task := claim.task():
                    result = await call(handler, task)
                    claim.complete(b"" if result is None else result)
            except Exception as error:
                claim.fail(describe(error))
                raise
            finally:
                claim.abandon()

        check_listener(handler, concurrency)
        subject = f"tasks in {self._channel!r}"
        claims: Receiver[_native.Claim] = Receiver(self._native.serve(concurrency), subject)
        return Listener(
            claims, run, concurrency=concurrency, stop=self._native.stop, subject=subject
        )

    def __repr__(self) -> str:
        return f"<WorkQueue {self._channel!r}>"
