"""Consumer groups."""

import asyncio
import signal
import threading
from datetime import UTC, datetime
from queue import Queue

import pytest
from support import PATIENCE, eventually, local, outcome, take

import peerchannel
from peerchannel import Closed, GroupError, TimedOut


@pytest.fixture
def archive(join, tmp_path):
    return join(name="archive", store=tmp_path / "archive")


@pytest.fixture
def order(join, archive):
    """Publishes in the channel "orders", and waits until the archive has the messages."""
    channel = join(archive, name="shop").channel("orders")

    def order(*texts, **options):
        [channel.publish(text, **options) for text in texts][-1].stored(timeout=PATIENCE)

    return order


def remaining(mesh):
    """Acknowledges the backlog of the group "billing", and returns each text and attempt."""
    seen = []
    with mesh.consume("billing", channel="orders", until_caught_up=True) as consumer:
        for job in consumer:
            with job:
                seen.append((job.text, job.attempt))
    return seen


def test_a_job_has_the_fields_of_its_message(join, archive, order):
    order("tea", key="k", id="order-17", headers={"table": "4"})
    (message,) = take(archive.channel("orders").subscribe(last=1), 1)
    with join(archive).consume("billing", pattern="#") as consumer:
        (job,) = take(consumer, 1)
        job.ack()
        with pytest.raises(Closed, match="already has a result"):
            job.fail()
        with pytest.raises(TimedOut):
            consumer.receive(timeout=0.05)
    fields = "payload channel key id headers header_items sender epoch sequence timestamp published"
    for field in fields.split():
        assert getattr(job, field) == getattr(message, field), field
    assert repr(job) == "<Job 1 in 'orders', attempt 1>"


def test_a_handler_chooses_how_its_job_is_retried(join, archive, order):
    order("tea")
    mesh = join(archive)
    with mesh.consume("billing", channel="orders", backoff=3600, until_caught_up=True) as consumer:
        take(consumer, 1)[0].release()
        take(consumer, 1)[0].retry_after(0.01)
        take(consumer, 1)[0].reject("no such tea")
        assert list(consumer) == []
    (letter,) = take(archive.channel("$dead/billing").subscribe(last=1), 1)
    assert letter.headers["dead-letter-reason"] == "no such tea"
    assert letter.headers["dead-letter-attempts"] == "2"


@pytest.mark.parametrize("ending", ["close", "leave", "drop"])
def test_another_worker_continues_where_the_first_ended(join, archive, order, ending):
    order("a", "b", "c")
    first = join(archive, leave_timeout=PATIENCE)
    consumer = first.consume("billing", channel="orders")
    take(consumer, 1)[0].ack()
    if ending == "close":
        consumer.close()
    elif ending == "leave":
        first.leave()
    else:
        del consumer
    assert sorted(remaining(join(archive))) == [("b", 1), ("c", 1)]


def test_an_exception_in_the_loop_fails_the_job_in_hand(join, archive, order):
    order("a")
    consumer = join(archive).consume("billing", channel="orders")
    (job,) = take(consumer, 1)
    with pytest.raises(ZeroDivisionError), consumer:
        raise ZeroDivisionError
    with pytest.raises(Closed, match="consumer is closed"):
        job.ack()
    assert remaining(join(archive)) == [("a", 2)]


def test_a_handler_that_always_raises_makes_a_dead_letter(join, archive, order):
    order("1", "two", "3")
    runs, worker = [], join(archive)

    def bill(job):
        runs.append((job.text, job.attempt))
        int(job.text)

    options = {"attempts": 2, "backoff": 0.01, "until_caught_up": True}
    with worker.consume("billing", channel="orders", **options) as consumer:
        consumer.serve(bill).wait(timeout=PATIENCE)
    assert sorted(runs) == [("1", 1), ("3", 1), ("two", 1), ("two", 2)]
    (group,) = worker.groups(timeout=PATIENCE)
    assert (group.acknowledged, group.retries, group.dead_letters, group.backlog) == (2, 1, 1, 0)
    (dead,) = take(archive.channel(group.dead_letter_channel).subscribe(last=1), 1)
    assert dead.text == "two"
    assert dead.headers["dead-letter-reason"].startswith("ValueError: invalid literal")


def test_closing_waits_for_running_handlers(join, archive, order):
    order("a", "b")
    started, release = Queue(), threading.Event()

    def slow(job):
        started.put(job.text)
        release.wait(PATIENCE)

    with join(archive).consume("billing", channel="orders", concurrency=2) as consumer:
        consumer.serve(slow)
        assert {started.get(timeout=PATIENCE) for _ in range(2)} == {"a", "b"}
        threading.Timer(0.1, release.set).start()
    assert remaining(join(archive)) == []


def test_the_list_of_groups_has_backlog_and_workers(join, archive, order):
    order("a", "b", "c")
    worker, observer = join(archive, name="ann"), join(archive)
    assert observer.groups(timeout=PATIENCE) == []
    with worker.consume("billing", channel="orders", concurrency=2) as consumer:
        jobs = take(consumer, 2)
        eventually(lambda: [w.running for g in observer.groups() for w in g.workers] == [2])
        (group,) = observer.groups()
        (limited,) = observer.groups(max_backlog=2)
        for job in jobs:
            job.ack()
    assert (group.name, group.channel, group.is_pattern) == ("billing", "orders", False)
    assert [(w.node_id, w.name, w.concurrency) for w in group.workers] == [
        (worker.node_id, "ann", 2)
    ]
    assert [(g.backlog, g.backlog_exact) for g in (group, limited)] == [(3, True), (2, False)]


def test_a_replaced_consumer_says_so(join, archive):
    worker = join(archive)
    first = worker.consume("billing", channel="orders")
    with worker.consume("billing", channel="orders"):
        assert list(first) == []
        with pytest.raises(GroupError, match="joined the group again"):
            first.close()


def test_ctrl_c_saves_the_acknowledgements(join, archive, order, script):
    order("a", "b")
    source = """
        try:
            with blocking.join(**local(sys.argv[1])) as mesh:
                with mesh.consume("billing", channel="orders") as consumer:
                    consumer.serve(lambda job: (job.ack(), print(job.text))).wait()
        except KeyboardInterrupt:
            pass
    """
    worker = script(source, archive.local_address)
    assert {worker.stdout.readline() for _ in range(2)} == {"a\n", "b\n"}
    worker.send_signal(signal.SIGINT)
    assert outcome(worker) == (0, "", "")
    assert remaining(join(archive)) == []


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({}, "exactly one of channel and pattern"),
        ({"channel": "c", "pattern": "#"}, "exactly one of channel and pattern"),
        ({"channel": "c", "group": "a/b"}, "group's name"),
        ({"channel": "c", "concurrency": 0}, "concurrency must be between 1 and 4096"),
        ({"channel": "c", "attempts": -1}, "^attempts: -1 is out of range"),
        ({"channel": "c", "start": "newest"}, '^start: .*not "newest"'),
        ({"channel": "c", "dead_letters": "c"}, "to which it publishes"),
    ],
)
def test_a_bad_option_is_a_value_error(ann, options, message):
    with pytest.raises(ValueError, match=message):
        ann.consume(**{"group": "billing", **options})


async def test_two_workers_handle_each_message_once(archive, order):
    texts, runs = [str(number) for number in range(100)], []
    order(*texts)
    options = {"channel": "orders", "concurrency": 4, "until_caught_up": True}

    async def bill(job):
        await asyncio.sleep(0.01)
        runs.append(job.text)

    async def with_callback(mesh):
        async with mesh.consume("billing", **options) as consumer:
            await consumer.serve(bill).wait()

    async def with_iterator(mesh):
        async with mesh.consume("billing", **options) as consumer:
            async for job in consumer:
                await bill(job)
                await job.ack()

    async with (
        asyncio.timeout(PATIENCE),
        peerchannel.join(**local(archive)) as ann,
        peerchannel.join(**local(archive)) as bob,
    ):
        await asyncio.gather(ann.wait_members(), bob.wait_members())
        await asyncio.gather(with_callback(ann), with_iterator(bob))
    assert sorted(runs) == sorted(texts)


def test_a_delayed_job_is_not_started_early(join, archive, order):
    order("later", due=3600)
    order("now", due=datetime.now(UTC))
    worker = join(archive)
    assert remaining(worker) == [("now", 1)]
    status = worker.group("billing").status()
    assert (status.backlog, status.scheduled, status.is_paused) == (1, 1, False)


def test_a_group_and_its_dead_letters_are_managed(join, archive, order):
    order("tea", "coffee", key="k")
    worker = join(archive)
    with worker.consume("billing", channel="orders", until_caught_up=True) as consumer:
        for job in consumer:
            job.reject("no stock")
    with pytest.raises(GroupError, match="no such group") as raised:
        archive.group("biling")
    assert raised.value.code == "unknown_group"
    billing = archive.group("billing")
    listed = billing.dead_letters(limit=1)
    (tea,) = listed.letters
    assert (listed.total, tea.payload, tea.key, tea.reason) == (2, b"tea", b"k", "no stock")
    assert (billing.drop_dead_letters([tea]), billing.retry_dead_letters("all")) == (1, 1)

    billing.pause()
    with pytest.raises(GroupError, match="paused"):
        remaining(worker)
    billing.resume()
    assert remaining(worker) == [("coffee", 1)]
    billing.reset("oldest")
    assert remaining(worker) == [("tea", 1), ("coffee", 1)]
    billing.delete()
    assert archive.groups() == []
