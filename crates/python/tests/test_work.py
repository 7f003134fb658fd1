"""Work queues."""

import asyncio
import threading
from queue import Queue

import pytest
from support import PATIENCE, local

import peerchannel
from peerchannel import Closed, LeaveError, TaskFailed, TimedOut


def test_a_task_returns_its_result_or_its_exception(ann, bob, caplog):
    def invert(task):
        return f"{task.sender} {task.attempt} {1 / int(task.text)}"

    queue = bob.work_queue("q")
    with ann.work_queue("q").serve(invert):
        with pytest.raises(TaskFailed, match="ZeroDivisionError: division by zero"):
            queue.submit("0", timeout=PATIENCE)
        assert queue.submit("4", timeout=PATIENCE) == f"{bob.node_id} 1 0.25".encode()
    assert [r.exc_info[0] for r in caplog.records if r.exc_info] == [ZeroDivisionError]


def test_a_node_runs_its_own_tasks_concurrently(ann, pool):
    together = threading.Barrier(3, timeout=PATIENCE)
    with ann.work_queue("q").serve(lambda task: str(together.wait()), concurrency=3):
        results = pool.map(lambda _: ann.work_queue("q").submit("", timeout=PATIENCE), range(3))
        assert sorted(results) == [b"0", b"1", b"2"]


def test_a_stopped_listener_finishes_its_task_and_takes_no_more(ann, bob):
    def handle(task):
        listener.stop()
        return "done"

    listener = ann.work_queue("q").serve(handle)
    with pytest.raises(ValueError, match="already serves"):
        ann.work_queue("q").serve(handle)
    assert bob.work_queue("q").submit("", timeout=PATIENCE) == b"done"
    listener.wait(timeout=PATIENCE)
    with pytest.raises(TimedOut, match="not done"):
        bob.work_queue("q").submit("", timeout=0.2)
    with ann.work_queue("q").serve(lambda task: None):
        listener.stop()
        assert bob.work_queue("q").submit("", timeout=PATIENCE) == b""


def test_another_worker_takes_over_from_one_that_left(ann, bob, pool):
    started, release = Queue(), threading.Event()

    def hang(task):
        if not task.payload:
            started.put(task)
            release.wait(PATIENCE)

    listener = bob.work_queue("q").serve(hang, concurrency=2)
    submitted = pool.submit(ann.work_queue("q").submit, "", timeout=PATIENCE)
    first = started.get(timeout=PATIENCE)
    # Bob's notices arrive in order, so after this outcome Ann knows of his claim on the first task.
    ann.work_queue("q").submit("probe", timeout=PATIENCE)
    with ann.work_queue("q").serve(lambda task: f"{task.id} {task.attempt}"):
        bob.leave()
        assert submitted.result(PATIENCE) == f"{first.id} 2".encode()
    release.set()
    listener.wait(timeout=PATIENCE)


def test_leaving_ends_a_submission(ann, pool):
    submitted = pool.submit(ann.work_queue("q").submit, "")
    ann.leave()
    assert isinstance(submitted.exception(PATIENCE), Closed)


def test_leaving_reports_only_the_messages_of_the_program(ann):
    queue = ann.work_queue("q")
    queue.serve(lambda task: "done")
    assert queue.submit("", timeout=PATIENCE) == b"done"
    ann.files().send(__file__, count=0)
    ann.consume("billing", channel="orders")
    ann.channel("c").publish("unheard")
    with pytest.raises(LeaveError) as raised:
        ann.leave()
    assert raised.value.uncommitted == 1


async def test_a_coroutine_handles_tasks(ann):
    async def shout(task):
        await asyncio.sleep(0)
        return task.text.upper()

    async with peerchannel.join(**local(ann)) as mesh:
        queue = mesh.work_queue("q")
        async with queue.serve(shout, concurrency=2):
            results = await asyncio.gather(*[queue.submit(t, timeout=PATIENCE) for t in "abc"])
    assert results == [b"A", b"B", b"C"]


async def test_a_cancelled_handler_does_not_leave_the_submitter_waiting(ann):
    started = asyncio.Event()

    async def hang(task):
        started.set()
        await asyncio.sleep(PATIENCE)

    async def work(queue):
        async with queue.serve(hang) as listener:
            await listener.wait()

    async with peerchannel.join(**local(ann)) as mesh, asyncio.timeout(PATIENCE):
        working = asyncio.create_task(work(mesh.work_queue("q")))
        submitted = asyncio.create_task(mesh.work_queue("q").submit(""))
        await started.wait()
        working.cancel()
        with pytest.raises(TaskFailed, match="interrupted"):
            await submitted
