"""An exception from a signal handler never takes an item from a receiver."""

import _thread
import copy
import operator
import pickle
import signal
import sys
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count

import pytest
from support import PATIENCE, eventually, outcome, take

import peerchannel
from peerchannel import Closed, Gap, MessagesLost, TimedOut

PACKAGE = peerchannel.__path__[0]


class Interrupt(BaseException):
    pass


@contextmanager
def interrupt_at(position):
    """Raises at one of the points where Python runs signal handlers, counted from 0.

    These are the start of a Python function and the return from a native one.
    """
    points = count()

    def profile(frame, event, _):
        caller = frame.f_back if event == "call" else frame
        is_point = event in ("call", "c_return") and caller.f_code.co_filename != __file__
        if is_point and next(points) == position:
            raise Interrupt

    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)


def read_at_every_point(receiver, send, check=lambda: None):
    """Interrupts a receive ever later. Yields each result, until one is not interrupted."""
    for position in range(100):
        send(position)
        item, before = None, check()
        with suppress(Interrupt), interrupt_at(position):
            item = receiver.receive(timeout=PATIENCE)
        if item is not None:
            assert position > 0
            yield position, item
            return
        assert check() == before
        yield position, receiver.receive(timeout=5)
    pytest.fail("every receive was interrupted")


def publisher(mesh, padding=""):
    return lambda number: mesh.channel("c").publish(f"{number}{padding}").delivered()


@pytest.mark.parametrize("only_messages", [False, True])
def test_messages_and_the_cursor(ann, bob, only_messages):
    inbox = bob.channel("c").subscribe(last=0)
    publisher(ann)("first")
    take(inbox, 1)
    receiver = inbox.messages() if only_messages else inbox
    for number, message in read_at_every_point(receiver, publisher(ann), lambda: inbox.cursor):
        assert message.text == str(number)


def test_a_for_loop_over_waiting_messages(join):
    mesh, total = join(echo=True), 20
    inbox, witness = mesh.channel("c").subscribe(), mesh.channel("c").subscribe()
    for position in range(50):
        for number in range(total):
            mesh.channel("c").publish(str(number))
        take(witness, total)
        received = []
        with suppress(Interrupt), interrupt_at(position):
            for message in inbox:
                received.append(message)
                if len(received) == total:
                    break
        received += take(inbox, total - len(received))
        assert [message.text for message in received] == list(map(str, range(total)))


def test_only_a_for_loop_gets_an_iterator_without_guards(ann):
    class Wrapper:
        def __iter__(self):
            iterators.append(iter(inbox))
            return iter(())

    inbox, iterators = ann.channel("c").subscribe(), []
    for _ in Wrapper():
        pass
    assert iterators == [inbox]
    assert iter(inbox) is inbox.__iter__() is inbox


def test_a_for_loop_does_not_keep_an_unanswered_request_alive(ann, bob, pool):
    requests = bob.channel("c").requests()
    reply = pool.submit(ann.channel("c").request, to="bob", timeout=PATIENCE)
    for request in requests:
        del request
        assert not isinstance(reply.exception(PATIENCE), TimedOut | None)
        requests.close()


def test_loss_reports_and_the_cursor(ann, bob):
    inbox = bob.channel("c", max_message=8).subscribe(last=0)
    publisher(ann)("first")
    take(inbox, 1)
    too_large = publisher(ann, " " * 8)
    for number, gap in read_at_every_point(inbox, too_large, lambda: inbox.cursor):
        assert (type(gap), gap.first, gap.count) == (Gap, number + 2, 1)
    too_large(0)
    with pytest.raises(MessagesLost) as raised:
        take(inbox.messages(), 1)
    assert raised.value.report.reason == "too_large"


def test_direct_messages(ann, bob):
    def send(number):
        ann.send_direct(str(number), to="bob")

    for number, direct in read_at_every_point(bob.directs(), send):
        assert direct.text == str(number)


def test_events(ann, bob):
    def send(number):
        ann.set_metadata(str(number))
        eventually(lambda: bob.member("ann").metadata == str(number).encode())

    bob.events()
    for number, event in read_at_every_point(bob.events(), send):
        assert event.details["metadata"] == str(number).encode()


def test_requests(ann, bob, pool):
    replies = []

    def send(number):
        channel = ann.channel("c")
        replies.append(pool.submit(channel.request, str(number), to="bob", timeout=PATIENCE))

    for number, request in read_at_every_point(bob.channel("c").requests(), send):
        request.reply(request.payload)
        assert replies[number].result(PATIENCE).text == str(number)


def test_jobs(ann, bob):
    with bob.consume("group", channel="c") as consumer:
        for number, job in read_at_every_point(consumer, publisher(ann)):
            assert (job.text, job.attempt) == (str(number), 1)
            job.ack()


def test_files(ann, bob, tmp_path):
    def send(number):
        (path := tmp_path / str(number)).write_text(path.name)
        outgoing.send(path, to="bob", timeout=PATIENCE)

    with ann.files() as outgoing, bob.files(folder=tmp_path / "inbox") as incoming:
        for number, file in read_at_every_point(incoming, send):
            assert file.name == str(number)


def test_a_timeout_after_an_interruption_still_applies(ann):
    inbox = ann.channel("c").subscribe()
    with pytest.raises(Interrupt), interrupt_at(3):
        inbox.receive()
    with pytest.raises(TimedOut, match=r"nothing was received within 0\.01 s"):
        inbox.receive(timeout=0.01)


@pytest.mark.skipif(sys.platform == "win32", reason="needs an interval timer")
@pytest.mark.timeout(method="thread")
def test_real_signals_in_a_loop(join):
    mesh, total = join(echo=True), 20_000
    inbox = mesh.channel("c").subscribe().messages()
    # A fast machine can read a round before any signal has hit the package's code.
    for _ in range(50):
        for number in range(total):
            mesh.channel("c").publish(str(number))
        received, interruptions = read_under_signals(inbox, total - 1)
        assert received == list(range(total))
        if interruptions > 0:
            break
    assert interruptions > 0


def read_under_signals(inbox, last):
    """Returns the numbers up to `last`, and how often a timer has interrupted the package."""
    received, interruptions = [], 0

    def interrupt(_, frame):
        if frame.f_code.co_filename.startswith(PACKAGE):
            raise Interrupt

    previous = signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, 0.0002, 0.0002)
    try:
        while not received or received[-1] < last:
            try:
                for message in inbox:
                    received.append(int(message.text))
                    if received[-1] == last:
                        break
            except Interrupt:
                interruptions += 1
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)
    return received, interruptions


def then_signal(read):
    """Returns a native call that reads an item and then gets SIGINT, before its caller resumes."""
    return partial(max, map(operator.call, [read, _thread.interrupt_main]), key=bool)


@pytest.fixture
def ctrl_c():
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, previous)


@pytest.mark.usefixtures("ctrl_c")
@pytest.mark.parametrize("only_messages", [False, True])
@pytest.mark.parametrize("method", ["__next__", "receive"])
def test_a_signal_after_a_native_call_leaves_the_message_and_the_cursor(
    ann, bob, only_messages, method
):
    inbox = bob.channel("c").subscribe(last=0)
    publisher(ann)("first")
    take(inbox, 1)
    ann.channel("c").publish("kept", id="one").delivered()
    publisher(ann)("last")
    read, before = getattr(inbox.messages() if only_messages else inbox, method), inbox.cursor
    for _ in range(2):
        with pytest.raises(KeyboardInterrupt):
            then_signal(read)()
        assert inbox.cursor == before
    assert read().text == "kept"
    assert inbox.cursor != before
    assert read().text == "last"


@pytest.mark.parametrize("closed_by_handler", [False, True])
@pytest.mark.usefixtures("ctrl_c")
def test_a_closed_subscription_resumes_at_the_interrupted_message(ann, bob, closed_by_handler):
    def handler(*_):
        if closed_by_handler:
            inbox.close()
        raise TimeoutError

    inbox = bob.channel("c").subscribe(last=0)
    publisher(ann)("first")
    take(inbox, 1)
    publisher(ann)("kept")
    signal.signal(signal.SIGINT, handler)
    with pytest.raises(TimeoutError), inbox:
        then_signal(inbox.__next__)()
    assert take(bob.channel("c").subscribe(cursor=inbox.cursor), 1)[0].text == "kept"


@pytest.mark.usefixtures("ctrl_c")
def test_a_signal_after_a_native_call_leaves_every_kind_of_item(ann, bob, pool, tmp_path):
    def reread(receiver):
        with pytest.raises(KeyboardInterrupt):
            then_signal(partial(receiver.receive, timeout=PATIENCE))()
        return receiver.receive(timeout=5)

    small, directs = bob.channel("c", max_message=1).subscribe(), bob.directs()
    with bob.consume("group", channel="c") as consumer:
        publisher(ann)("job")
        assert reread(small).reason == "too_large"
        with reread(consumer) as job:
            assert (job.text, job.attempt) == ("job", 1)

    ann.send_direct("direct", to="bob")
    assert reread(directs).text == "direct"

    requests = bob.channel("r").requests()
    reply = pool.submit(ann.channel("r").request, "?", to="bob", timeout=PATIENCE)
    reread(requests).reply("!")
    assert reply.result(PATIENCE).text == "!"

    (path := tmp_path / "file").write_text("text")
    with ann.files() as outgoing, bob.files(folder=tmp_path / "inbox") as incoming:
        outgoing.send(path, to="bob", timeout=PATIENCE)
        assert reread(incoming).name == "file"


def test_an_item_that_the_application_discards_is_not_repeated(ann, bob):
    def fail(_):
        raise ValueError

    inbox = bob.channel("c").subscribe()
    for number in range(6):
        publisher(ann)(number)
    next(inbox)
    with pytest.raises(TypeError):
        next(map(int, inbox))
    with pytest.raises(ValueError, match=r"^$"):
        next(map(fail, inbox))
    with pytest.raises(ValueError, match=r"^$"):
        fail(next(inbox))
    with pytest.raises(ZeroDivisionError):
        _ = next(inbox), 1 / 0
    assert inbox.receive(timeout=5).text == "5"


@pytest.mark.parametrize("ending", [TimedOut, Closed, Interrupt])
def test_a_failed_read_does_not_repeat_the_item_before_it(ann, bob, ending):
    handled = []

    def handle(message):
        handled.append(message.text)
        if ending is Closed:
            inbox.close()
        elif ending is Interrupt:
            sys.setprofile(interrupt_receive)
        return message

    def interrupt_receive(frame, event, _):
        if event == "call" and frame.f_code.co_name == "receive":
            raise Interrupt

    inbox = bob.channel("c").subscribe(last=0)
    publisher(ann)("first")
    take(inbox, 1)
    publisher(ann)("once")
    before = inbox.cursor
    # The exception frees the unfinished list, at the instruction that read its element.
    with pytest.raises(ending):
        _ = [handle(inbox.receive(timeout=timeout)) for timeout in (PATIENCE, 0)]
    assert handled == ["once"]
    assert inbox.cursor != before
    with pytest.raises((TimedOut, Closed)):
        inbox.receive(timeout=0)


def test_a_guard_is_not_part_of_an_item(ann, bob):
    inbox, directs = bob.channel("c").subscribe(), bob.directs()
    publisher(ann)("message")
    ann.send_direct("direct", to="bob")
    message, direct = next(inbox), next(directs)
    assert vars(direct).keys() == {"sender", "sender_name", "payload"}
    for item in (message, direct):
        assert {item} == {copy.copy(item), pickle.loads(pickle.dumps(item))}


def test_exit_from_a_signal_handler_during_an_asyncio_callback_ends_the_program(script):
    source = """
        async def main():
            mesh = await peerchannel.join(**local(echo=True, leave_timeout=0))
            inbox = mesh.channel("c").subscribe()
            inbox.listen(lambda _: signal.raise_signal(signal.SIGTERM))
            await mesh.channel("c").publish("x")
            await asyncio.sleep(5)

        signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
        asyncio.run(main())
    """
    status, _, stderr = outcome(script(source))
    assert status == 7, stderr
