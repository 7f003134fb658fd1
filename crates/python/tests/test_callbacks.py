"""Callbacks for messages, events and requests."""

import asyncio
import gc
import signal
import sys
import threading
from queue import Queue

import pytest
from support import PATIENCE, eventually, local, outcome

import peerchannel
from peerchannel import RequestError, TimedOut


def drain(queue, count):
    return [queue.get(timeout=PATIENCE) for _ in range(count)]


def logged_exceptions(caplog):
    return [record.exc_info[0] for record in caplog.records if record.exc_info]


def test_a_callback_gets_messages_in_order_despite_an_exception(ann, bob, caplog):
    numbers = Queue()
    with ann.channel("c").subscribe().listen(lambda message: numbers.put(int(message.text))):
        for text in ["1", "two", *map(str, range(3, 50))]:
            bob.channel("c").publish(text)
        assert drain(numbers, 48) == [1, *range(3, 50)]
    assert logged_exceptions(caplog) == [ValueError]


def test_a_loss_is_logged_when_only_messages_are_wanted(ann, bob, caplog):
    seen = Queue()
    with ann.channel("c", max_message=5).subscribe().messages().listen(seen.put):
        bob.channel("c").publish("far too long")
        bob.channel("c").publish("short")
        assert drain(seen, 1)[0].text == "short"
    assert any(message.startswith("messages in 'c': ") for message in caplog.messages)


def test_a_listener_needs_no_reference_and_ends_with_the_mesh(ann, bob):
    kinds = []
    ann.events().listen(lambda event: kinds.append(event.kind))
    listener = ann.directs().listen(print)
    gc.collect()
    with pytest.raises(TimedOut, match="did not end"):
        listener.wait(timeout=0.01)
    ann.leave()
    listener.wait(timeout=PATIENCE)
    eventually(lambda: "left" in kinds)
    assert "member_up" in kinds


def test_a_callback_can_stop_its_listener(join):
    channel, seen = join(echo=True).channel("c"), []

    def once(message):
        seen.append(message.text)
        listener.stop()

    listener = channel.subscribe().listen(once)
    channel.publish("first")
    channel.publish("second")
    listener.wait(timeout=PATIENCE)
    assert seen == ["first"]


def test_exit_in_a_callback_reaches_the_waiting_thread(ann, bob):
    listener = ann.events().listen(lambda event: sys.exit(3), concurrency=2)
    with pytest.raises(SystemExit, match="3"):
        listener.wait(timeout=PATIENCE)


@pytest.mark.parametrize(
    ("handler", "reason"),
    [
        (lambda request: {}["tea"], "KeyError: 'tea'"),
        (lambda request: 7, "TypeError: .*not int"),
        (lambda request: bytes(2 << 20), "ValueError: the reply has 2097152 bytes"),
        (lambda request: asyncio.sleep(0), "TypeError: .*coroutine"),
        (lambda request: request.fail("out of tea") and None, "out of tea"),
    ],
)
def test_the_failure_of_a_handler_is_the_answer(ann, bob, handler, reason):
    with ann.channel("c").serve(handler):
        for _ in range(2):
            with pytest.raises(RequestError, match=reason) as raised:
                bob.channel("c").request(timeout=PATIENCE)
            assert raised.value.reason == raised.value.code == "failed"


def test_the_end_of_a_block_waits_for_the_running_handler(ann, bob, pool):
    started, release = threading.Event(), threading.Event()

    def slow(request):
        started.set()
        release.wait(PATIENCE)
        return "done"

    with ann.channel("c").serve(slow):
        asking = pool.submit(bob.channel("c").request, timeout=PATIENCE)
        assert started.wait(PATIENCE)
        threading.Timer(0.1, release.set).start()
    assert release.is_set()
    ann.leave()
    assert asking.result(PATIENCE).text == "done"


def test_bad_arguments_are_rejected_before_anything_starts(ann):
    with pytest.raises(TypeError, match="expected a function, not str"):
        ann.channel("c").serve("handler")
    with pytest.raises(TypeError, match="cannot run a coroutine"):
        ann.events().listen(asyncio.sleep)
    with pytest.raises(ValueError, match="concurrency must be 1 to"):
        ann.work_queue("q").serve(print, concurrency=0)


@pytest.mark.parametrize("ending", ["", "listener.wait()"])
def test_a_listener_does_not_delay_exit_or_ctrl_c(script, ending):
    process = script(f"""
        listener = blocking.join(**local()).channel("c").serve(print, concurrency=3)
        try:
            print("ready")
            {ending}
        except KeyboardInterrupt:
            pass
    """)
    assert process.stdout.readline() == "ready\n"
    if ending:
        process.send_signal(signal.SIGINT)
    assert outcome(process) == (0, "", "")


async def test_coroutines_run_up_to_the_concurrency_limit(ann):
    running, peak, done, together = set(), [], asyncio.Queue(), asyncio.Barrier(3)

    async def handle(message):
        running.add(message)
        peak.append(len(running))
        await together.wait()
        running.remove(message)
        done.put_nowait(message.text)

    async with (
        asyncio.timeout(PATIENCE),
        peerchannel.join(**local(ann, echo=True)) as mesh,
        mesh.channel("c").subscribe().listen(handle, concurrency=3),
    ):
        for text in "abcdefghi":
            await mesh.channel("c").publish(text)
        assert {await done.get() for _ in range(9)} == set("abcdefghi")
    assert max(peak) == 3


async def test_a_stray_cancellation_fails_only_its_request(ann, caplog):
    async def handle(request):
        if request.payload:
            (cancelled := asyncio.Future()).cancel()
            await cancelled
        return "fine"

    async with peerchannel.join(**local(ann)) as mesh, mesh.channel("c").serve(handle):
        ask = ann.channel("c").request
        with pytest.raises(RequestError, match="cancelled"):
            await asyncio.to_thread(ask, "cancel", timeout=PATIENCE)
        assert (await asyncio.to_thread(ask, timeout=PATIENCE)).text == "fine"
    assert logged_exceptions(caplog) == [RuntimeError]
