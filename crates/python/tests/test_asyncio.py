"""The asyncio interface: cancellation, fairness and event loops."""

import asyncio
import gc
import threading
import weakref
from contextlib import suppress

import pytest
from support import PATIENCE, eventually, local, texts

import peerchannel


async def test_two_members_publish_and_answer():
    async with (
        peerchannel.join(**local(name="ann", role="custodian")) as ann,
        peerchannel.join(**local(ann, name="bob")) as bob,
        ann.channel("chat").subscribe() as inbox,
        ann.channel("shout").requests() as requests,
    ):
        published = await bob.channel("chat").publish("hello")
        await published.committed()
        assert str(await anext(inbox.messages())) == "bob: hello"
        asking = asyncio.create_task(bob.channel("shout").request("hi", timeout=PATIENCE))
        request = await requests.receive()
        await request.reply(request.text.upper())
        assert (await asking).text == "HI"
    assert [item async for item in inbox] == []
    with pytest.raises(peerchannel.Closed):
        await ann.members()


async def test_cancelled_receives_lose_nothing(ann):
    count = 600
    async with peerchannel.join(**local(ann, role="custodian")) as mesh:
        inbox = mesh.channel("c").subscribe()
        await mesh.wait_members()

        def publish():
            for number in range(count):
                published = ann.channel("c").publish(str(number))
                if number % 20 == 0:
                    published.committed()

        publishing = asyncio.create_task(asyncio.to_thread(publish))
        received, cancelled = [], 0
        async with asyncio.timeout(PATIENCE):
            while len(received) < count:
                receiving = asyncio.create_task(inbox.receive())
                for _ in range(1 + (cancelled + len(received)) % 4):
                    await asyncio.sleep(0)
                receiving.cancel()
                await asyncio.wait([receiving])
                if receiving.cancelled():
                    cancelled += 1
                else:
                    received.append(int(receiving.result().text))
        await publishing
    assert received == list(range(count))
    assert cancelled > 0


async def test_a_receive_cancelled_after_its_wakeup_leaves_the_message(ann):
    async with peerchannel.join(**local(ann, role="custodian")) as mesh:
        inbox = mesh.channel("c").subscribe()
        await mesh.wait_members()
        receiving = asyncio.create_task(inbox.receive())
        await asyncio.sleep(0.01)
        # Blocks the loop until the message is at this node.
        assert ann.channel("c").publish("kept").delivered(timeout=PATIENCE).everybody
        receiving.cancel()
        await asyncio.wait([receiving])
        assert receiving.cancelled()
        assert (await inbox.receive(timeout=PATIENCE)).text == "kept"


async def test_messages_continue_after_a_timeout(ann):
    async with peerchannel.join(**local(ann, echo=True)) as mesh:
        messages = mesh.channel("c").subscribe().messages()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(messages), 0.01)
        await mesh.channel("c").publish("later")
        assert (await anext(messages)).text == "later"


async def test_concurrent_publishes_keep_their_order_under_backpressure(ann):
    config = {"max_message": 2000, "publish_window_bytes": 20_000}
    async with peerchannel.join(**local(ann, config=config)) as mesh:
        await mesh.wait_members()
        calls = [mesh.channel("c").publish(bytes(1000)) for _ in range(3000)]
        sequences = [published.sequence for published in await asyncio.gather(*calls)]
    assert sequences == list(range(1, 3001))


async def test_cancelled_publishers_give_up_their_turns(join):
    config = {"max_message": 1000, "held_alone_bytes": 2000}
    async with peerchannel.join(**local(config=config)) as mesh:
        channel = mesh.channel("c")
        for _ in range(2):
            await channel.publish(bytes(1000))
        # The first waits for a neighbor, and the others for their turns.
        *cancelled, last = [asyncio.create_task(channel.publish(bytes(1000))) for _ in range(3)]
        await asyncio.sleep(0)
        for task in cancelled:
            task.cancel()
        await asyncio.wait(cancelled)
        join(mesh, role="custodian")
        assert (await asyncio.wait_for(last, PATIENCE)).sequence == 3


async def test_every_waiting_task_gets_a_message(ann):
    async with peerchannel.join(**local(ann, echo=True)) as mesh:
        channel = mesh.channel("c")
        inbox = channel.subscribe()
        readers = [asyncio.create_task(inbox.receive(timeout=PATIENCE)) for _ in range(20)]
        await asyncio.sleep(0.01)
        await asyncio.gather(*(channel.publish(str(number)) for number in range(20)))
        messages = sorted(await asyncio.gather(*readers), key=lambda message: message.sequence)
        assert [int(message.text) for message in messages] == list(range(20))


async def test_busy_tasks_let_others_run(ann):
    async with peerchannel.join(**local(ann, echo=True)) as mesh:
        channel = mesh.channel("c")
        inbox, witness = channel.subscribe(), channel.subscribe()

        async def turns_during(operation):
            """Counts the loop's iterations during 50 slow steps, of which none has to wait."""
            turns = 0

            async def count():
                nonlocal turns
                while True:
                    await asyncio.sleep(0)
                    turns += 1

            counting = asyncio.create_task(count())
            for _ in range(50):
                threading.Event().wait(0.002)
                await operation()
            counting.cancel()
            return turns

        assert await turns_during(lambda: channel.publish("x")) >= 45
        for _ in range(50):
            await witness.receive()
        assert await turns_during(inbox.receive) >= 45


async def test_a_publisher_waits_for_a_stalled_reader_and_can_give_up(join):
    reader = join(role="custodian", config={"subscription_items": 1, "slow_after": 3600})
    inbox = reader.channel("c").subscribe(lossless=True)
    config = {"max_message": 30_000, "publish_window_bytes": 60_000, "slow_after": 3600}
    async with peerchannel.join(**local(reader, config=config)) as mesh:
        await mesh.wait_members()
        channel, accepted = mesh.channel("c"), 0
        with suppress(peerchannel.TimedOut):
            while accepted < 2000:
                await channel.publish(f"{accepted:30000}", timeout=0.5)
                accepted += 1
        assert accepted < 2000
        reading = asyncio.to_thread(texts, inbox, accepted + 1)
        received, _ = await asyncio.gather(reading, channel.publish("-1"))
    # The message that timed out may have been accepted at the last moment.
    assert [int(text) for text in received[:-1]] == list(range(accepted))
    assert int(received[-1]) in (-1, accepted)


async def test_cancelling_the_block_leaves_at_once_and_logs_the_loss(caplog):
    joined = asyncio.Future()

    async def run():
        async with peerchannel.join(**local(leave_timeout=None)) as mesh:
            await mesh.channel("c").publish("unheard")
            joined.set_result(mesh)
            await asyncio.Future()

    task = asyncio.create_task(run())
    mesh = await joined
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
    assert repr(mesh).endswith("left>")
    assert "1 published message that no other member acknowledged" in caplog.text


async def test_cancelling_leave_still_leaves(caplog):
    mesh = await peerchannel.join(**local(leave_timeout=None))
    await mesh.channel("c").publish("unheard")
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(mesh.leave(), 0.05)
    assert repr(mesh).endswith("left>")
    assert "1 published message" in caplog.text


def test_a_mesh_outlives_its_event_loops(ann):
    mesh = asyncio.run(peerchannel.join(**local(ann)))
    inbox, loops = mesh.channel("c").subscribe(), []

    async def receive(text):
        loops.append(weakref.ref(asyncio.get_running_loop()))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(inbox.receive(), 0.01)
        asyncio.get_running_loop().call_later(0.01, ann.channel("c").publish, text)
        return (await inbox.receive(timeout=PATIENCE)).text

    assert [asyncio.run(receive(text)) for text in "abc"] == list("abc")
    asyncio.run(mesh.leave())
    gc.collect()
    assert [loop() for loop in loops] == [None] * 3


def test_a_loop_that_is_closed_with_a_waiting_task_is_released(ann):
    mesh = asyncio.run(peerchannel.join(**local(ann)))
    loop = asyncio.new_event_loop()
    receiving = weakref.ref(loop.create_task(mesh.channel("c").subscribe().receive()))
    loop.run_until_complete(asyncio.sleep(0.01))
    loop.close()
    del loop
    asyncio.run(mesh.leave())
    gc.collect()
    assert receiving() is None


def test_a_loop_without_add_reader_works_as_on_windows(ann):
    class Loop(asyncio.SelectorEventLoop):
        def add_reader(self, *arguments):
            raise NotImplementedError

    async def names():
        async with peerchannel.join(**local(ann, name="bob")) as mesh:
            return sorted(member.name for member in await mesh.wait_members())

    with asyncio.Runner(loop_factory=Loop) as runner:
        assert runner.run(names()) == ["ann", "bob"]
    eventually(lambda: "peerchannel" not in [thread.name for thread in threading.enumerate()])
