"""Leaving, interpreter exit, Ctrl-C and fork."""

import signal
import sys
from contextlib import suppress

import pytest
from support import PATIENCE, next_event, outcome, texts

from peerchannel import Closed, LeaveError

unix_only = pytest.mark.skipif(sys.platform == "win32", reason="needs signals and fork")

LOSS = "left 'test' with 1 published message that no other member acknowledged"


def test_leaving_raises_for_unacknowledged_messages(join):
    with pytest.raises(LeaveError, match=LOSS) as raised, join() as mesh:
        mesh.channel("c").publish("unheard")
    assert raised.value.uncommitted == 1
    mesh.leave()
    assert list(mesh.events())[-1].kind == "left"
    channel = mesh.channel("c")
    for call in [
        mesh.members,
        mesh.store_usage,
        mesh.events,
        mesh.directs,
        lambda: mesh.subscribe("#"),
        channel.subscribe,
        channel.requests,
        lambda: channel.publish("late"),
    ]:
        with pytest.raises(Closed):
            call()


def test_a_publisher_gets_closed_when_another_thread_leaves(ann, bob, pool):
    def publish():
        while True:
            bob.channel("c").publish("x")

    inbox = ann.channel("c").subscribe()
    publishing = pool.submit(publish)
    inbox.receive(timeout=PATIENCE)
    with suppress(LeaveError):
        bob.leave()
    assert type(publishing.exception(PATIENCE)) is Closed


def test_the_loss_does_not_replace_another_exception(join, caplog):
    def run():
        with join() as mesh:
            mesh.channel("c").publish("unheard")
            raise KeyError

    with pytest.raises(KeyError):
        run()
    assert LOSS in caplog.text


def test_the_last_member_does_not_wait_for_a_successor(join, ann):
    last = join(ann, role="custodian", leave_timeout=None)
    ann.channel("c").publish("hello").committed()
    ann.leave()
    next_event(last.events(), "member_down")
    last.leave()
    assert repr(last).endswith("left>")


@pytest.mark.parametrize(
    "source",
    [
        """
        with blocking.join(**options) as mesh:
            for number in range(1000):
                mesh.channel("c").publish(str(number))
        """,
        """
        channel = blocking.join(**options).channel("c")
        for number in range(1000):
            channel.publish(str(number))
        del channel
        """,
        """
        async def main():
            mesh = await peerchannel.join(**options)
            for number in range(1000):
                await mesh.channel("c").publish(str(number))
        asyncio.run(main())
        """,
    ],
    ids=["with", "exit", "asyncio-exit"],
)
def test_a_script_that_publishes_and_exits_loses_nothing(ann, script, source):
    inbox = ann.channel("c").subscribe()
    options = "\n        options = local(sys.argv[1], leave_timeout=PATIENCE)"
    assert outcome(script(options + source, ann.local_address)) == (0, "", "")
    assert texts(inbox, 1000) == [str(number) for number in range(1000)]
    assert next_event(ann.events(), "member_down").details == {"reason": "left"}


def test_exit_reports_unacknowledged_messages(script):
    source = 'blocking.join(**local(leave_timeout=0)).channel("c").publish("unheard")'
    assert outcome(script(source)) == (0, "", LOSS + "\n")


def test_a_log_handler_may_join_and_leave_while_the_log_thread_waits_for_it(script):
    source = """
        import logging
        handler, has_record = logging.StreamHandler(open(os.devnull, "w")), threading.Event()
        handler.addFilter(lambda record: has_record.set() or True)
        logging.basicConfig(level=logging.DEBUG, handlers=[handler])
        with handler.lock:  # as in `emit` and in `logging.shutdown`
            first = blocking.join(**local())
            second = blocking.join(**local(first))
            assert has_record.wait(PATIENCE)
            second.leave()
            blocking.join(**local()).leave()
    """
    assert outcome(script(source)) == (0, "", "")


def test_daemon_threads_end_silently_at_exit(script):
    source = """
        mesh = blocking.join(**local())
        other = asyncio.run(peerchannel.join(**local(mesh="other")))

        def poll():
            while True:
                mesh.members()

        for target in [
            mesh.channel("c").subscribe().receive,
            mesh.channel("c").requests().receive,
            mesh.wait_online,
            poll,
            lambda: asyncio.run(other.channel("c").subscribe().receive()),
        ]:
            threading.Thread(target=target, daemon=True).start()
        time.sleep(0.1)
    """
    assert outcome(script(source)) == (0, "", "")


@unix_only
@pytest.mark.parametrize(
    "source",
    [
        """
        with blocking.join(**local(leave_timeout=None)) as mesh:
            mesh.channel("c").publish("unheard")
            interrupt_soon()
            mesh.channel("c").subscribe().receive()
        """,
        """
        with blocking.join(**local(leave_timeout=None)) as mesh:
            mesh.channel("c").publish("unheard")
            interrupt_soon()
        """,
        """
        mesh = blocking.join(**local(leave_timeout=None))
        mesh.channel("c").publish("unheard")
        interrupt_soon()
        mesh.wait_online()
        """,
        """
        async def main():
            async with peerchannel.join(**local(leave_timeout=None)) as mesh:
                await mesh.channel("c").publish("unheard")
                interrupt_soon()
                await mesh.channel("c").subscribe().receive()
        asyncio.run(main())
        """,
    ],
    ids=["receive", "leave", "no-with", "asyncio"],
)
def test_ctrl_c_ends_a_wait_and_reports_the_loss(script, source):
    # The timer's thread runs only if the wait releases the GIL.
    timer = """
        def interrupt_soon():
            threading.Timer(0.2, os.kill, [os.getpid(), signal.SIGINT]).start()
    """
    status, _, stderr = outcome(script(timer + source))
    assert status == -signal.SIGINT
    assert LOSS in stderr
    assert "KeyboardInterrupt" in stderr


@unix_only
def test_a_forked_child_gets_errors_for_inherited_objects_and_can_join(script):
    source = """
        import warnings
        warnings.simplefilter("ignore", DeprecationWarning)  # fork with threads
        with blocking.join(**local(role="custodian")) as mesh:
            channel = mesh.channel("c")
            inbox = channel.subscribe()
            if os.fork() == 0:
                for call in [mesh.members, inbox.receive, lambda: channel.publish("x")]:
                    try:
                        call()
                    except peerchannel.ForkError:
                        print("refused")
                del channel, inbox
                own = blocking.join(**local(mesh, leave_timeout=PATIENCE))
                own.channel("c").publish("from the child")
                sys.exit()
            print(os.wait()[1], inbox.receive(timeout=PATIENCE).text)
    """
    assert outcome(script(source)) == (0, "refused\n" * 3 + "0 from the child\n", "")
