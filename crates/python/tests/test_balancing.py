"""Requests that several workers share."""

import asyncio
import time
from collections import Counter
from contextlib import AsyncExitStack

import pytest
from support import PATIENCE, local, take

import peerchannel
from peerchannel import RequestError


async def test_30_jobs_on_three_workers_make_30_runs(ann):
    runs = []

    async def work(request):
        runs.append(request.text)
        await asyncio.sleep(0.2)
        return request.text

    async with AsyncExitStack() as stack:
        client, *workers = [
            await stack.enter_async_context(peerchannel.join(**local(ann))) for _ in range(4)
        ]
        for worker in workers:
            await stack.enter_async_context(worker.channel("jobs").serve(work))
        jobs = [str(number) for number in range(30)]
        ask = client.channel("jobs").request
        replies = await asyncio.gather(*[ask(job, timeout=PATIENCE) for job in jobs])
    assert [reply.text for reply in replies] == jobs
    assert Counter(runs) == Counter(jobs)
    assert {reply.sender for reply in replies} == {worker.node_id for worker in workers}


def test_a_failing_handler_runs_once(join, ann, bob):
    runs = []

    def work(request):
        runs.append(request.text)
        raise OSError("disk full")

    with (
        ann.channel("c").serve(work),
        bob.channel("c").serve(work),
        pytest.raises(RequestError, match="OSError: disk full"),
    ):
        join(ann).channel("c").request("job", timeout=PATIENCE)
    assert runs == ["job"]


def test_a_request_waits_for_a_worker(ann, bob, pool):
    asking = pool.submit(bob.channel("c").request, timeout=PATIENCE)
    time.sleep(0.2)
    with ann.channel("c").serve(lambda request: "late"):
        assert asking.result(PATIENCE).text == "late"


def test_a_worker_at_its_concurrency_gets_no_further_request(ann, bob, pool):
    requests = ann.channel("c").requests(concurrency=2)
    asking = [pool.submit(bob.channel("c").request, timeout=PATIENCE) for _ in range(3)]
    first, second = take(requests, 2)
    with pytest.raises(TimeoutError):
        requests.receive(timeout=0.3)
    first.reply("done")
    for request in [second, *take(requests, 1)]:
        request.reply("done")
    assert [reply.result(PATIENCE).text for reply in asking] == ["done"] * 3


@pytest.mark.parametrize("no_failover", [False, True])
def test_a_request_leaves_a_lost_worker_unless_forbidden(join, ann, bob, pool, no_failover):
    requests = bob.channel("c").requests()
    ask = join(ann).channel("c").request
    asking = pool.submit(ask, timeout=PATIENCE, no_failover=no_failover)
    unanswered = take(requests, 1)
    with ann.channel("c").serve(lambda request: "second run"):
        bob.leave()
        if no_failover:
            assert asking.exception(PATIENCE).reason == "gone"
        else:
            assert asking.result(PATIENCE).text == "second run"
    del unanswered
