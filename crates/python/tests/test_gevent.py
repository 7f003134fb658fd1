"""The blocking interface in a program that gevent has monkey-patched."""

import signal
import sys
import textwrap

import pytest
from support import outcome, texts

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs signals and fork")

PATCH = "import gevent, gevent.monkey; gevent.monkey.patch_all()\n"

PAIR = """
ann = blocking.join(**local(name="ann", role="custodian"))
bob = blocking.join(**local(ann, name="bob", role="custodian"))
ann.wait_members(timeout=PATIENCE), bob.wait_members(timeout=PATIENCE)
"""


@pytest.fixture(params=["patch-first", "import-first", "relayed"])
def patched(request, script):
    def patched(source, *arguments, setup=PAIR):
        source = setup + textwrap.dedent(source)
        if request.param == "relayed":
            source = "del peerchannel._native.Wakeups.fileno  # as on Windows\n" + source
        if request.param != "import-first":
            return script(source, *arguments, before_imports=PATCH)
        # gevent warns because asyncio has imported `ssl`.
        return script(PATCH + source, *arguments, flags=("-u", "-Wignore:Monkey-patching"))

    return patched


def test_many_greenlets_wait_at_once_for_handlers_that_yield(patched):
    source = """
        def shout(request):
            time.sleep(0.01)
            return request.text.upper()

        with ann.channel("c").serve(shout, concurrency=8):
            ask = lambda number: bob.channel("c").request(f"a{number}", timeout=PATIENCE).text
            asking = [gevent.spawn(ask, number) for number in range(50)]
            assert [each.get() for each in asking] == [f"A{number}" for number in range(50)]
        with ann.work_queue("w").serve(shout):
            print(bob.work_queue("w").submit("task", timeout=PATIENCE))
        bob.channel("jobs").publish("job").committed()
        with ann.consume("group", channel="jobs", until_caught_up=True) as consumer:
            consumer.serve(lambda job: print(shout(job))).wait(timeout=PATIENCE)
        ann.leave(), bob.leave()
        assert gevent.wait(timeout=PATIENCE)
    """
    status, stdout, stderr = outcome(patched(source))
    assert (status, stdout) == (0, "b'TASK'\nJOB\n"), stderr


def test_a_timeout_or_kill_ends_a_wait_and_takes_no_message(patched):
    source = """
        inbox = bob.channel("c").subscribe()
        with gevent.Timeout(0.05, False):
            print(inbox.receive())
        waiting = gevent.spawn(inbox.receive)
        gevent.sleep(0.05)
        ann.channel("c").publish("kept")
        gevent.monkey.get_original("time", "sleep")(0.2)
        waiting.kill()
        print(waiting.value.text if hasattr(waiting.value, "text") else texts(inbox, 1)[0])

        # The block must not wait for a neighbor.
        with gevent.Timeout(0.5, False), blocking.join(**local(leave_timeout=None)) as alone:
            alone.channel("c").publish("unheard")
            alone.wait_online()
    """
    assert outcome(patched(source))[:2] == (0, "kept\n")


def test_loops_that_never_wait_let_other_greenlets_run(patched):
    source = """
        mesh = blocking.join(**local(echo=True, leave_timeout=0))
        inbox, channel = mesh.channel("c").subscribe(), mesh.channel("c")
        for step in [lambda: channel.publish("x"), inbox.receive]:
            other = gevent.spawn(int)
            for _ in range(5000):
                step()
            assert other.ready()
        witness, sleep = channel.subscribe(), gevent.monkey.get_original("time", "sleep")
        for text in ["first", "second", "last"]:
            channel.publish(text)
        take(witness, 3)
        for message in inbox:
            if message.text == "last":
                break
            other = gevent.spawn(int)
            sleep(0.002)
        assert other.ready()
    """
    status, _, stderr = outcome(patched(source, setup=""))
    assert status == 0, stderr


def test_a_timeout_in_a_handler_fails_only_its_request(patched):
    source = """
        def answer(request):
            with gevent.Timeout(0.5):
                time.sleep(PATIENCE if request.text == "slow" else 0)
            return "done"

        ann.channel("c").serve(answer)
        try:
            bob.channel("c").request("slow", timeout=PATIENCE)
        except peerchannel.RequestError as error:
            print(error.reason, bob.channel("c").request(timeout=PATIENCE).text)
    """
    assert outcome(patched(source))[:2] == (0, "failed done\n")


@pytest.mark.parametrize(
    "wait",
    ["inbox.receive()", "inbox.listen(spin); ann.channel('c').publish('x'); time.sleep(PATIENCE)"],
    ids=["receive", "callback"],
)
def test_ctrl_c_reaches_the_main_greenlet(patched, wait):
    source = f"""
        def spin(message):
            os.kill(os.getpid(), signal.SIGINT)

        inbox = bob.channel("c").subscribe()
        if "spin" not in {wait!r}:
            gevent.spawn_later(0.1, spin, None)
        {wait}
    """
    status, _, stderr = outcome(patched(source))
    assert status == -signal.SIGINT, stderr


def test_exit_yields_delivers_messages_and_is_silent(patched, ann):
    source = """
        mesh = blocking.join(**local(sys.argv[1], leave_timeout=PATIENCE))
        mesh.events().listen(lambda event: None)
        gevent.spawn(mesh.channel("other").subscribe().receive)
        gevent.sleep(0.01)
        mesh.channel("c").publish("last words")
        gevent.spawn(print, "ran at exit")
    """
    inbox = ann.channel("c").subscribe()
    assert outcome(patched(source, ann.local_address, setup="")) == (0, "ran at exit\n", "")
    assert texts(inbox, 1) == ["last words"]


def test_the_log_is_forwarded_while_the_program_waits(patched):
    source = """
        import logging
        records, handler = [], logging.Handler()
        handler.emit = records.append
        logging.basicConfig(level=logging.DEBUG, handlers=[handler])
        blocking.join(**local(ann))
        eventually(lambda: records)
    """
    assert outcome(patched(source)) == (0, "", "")


def test_store_tools_yield_and_call_back_in_the_calling_greenlet(patched):
    source = """
        mesh = blocking.join(**local(store="store"))
        for number in range(200):
            mesh.channel("c").publish(str(number))
        blocking.join(**local(mesh, role="custodian"))
        mesh.flush_outbox(timeout=PATIENCE)
        folder, main, seen = peerchannel.StoreFolder("store"), gevent.getcurrent(), []
        other = gevent.spawn(int)
        assert folder.verify().intact and other.ready()
        folder.export(lambda message: seen.append((gevent.getcurrent(), message.text)), channel="c")
        assert seen == [(main, str(number)) for number in range(200)]
        for call in [lambda: folder.export(lambda message: 1 / 0), folder.purge]:
            try:
                call()
            except Exception as error:
                print(type(error).__name__)
    """
    assert outcome(patched(source, setup="")) == (0, "ZeroDivisionError\nValueError\n", "")


def test_the_parents_greenlets_stay_dormant_in_a_child(patched):
    source = """
        import warnings
        warnings.simplefilter("ignore", DeprecationWarning)  # fork with threads
        with ann.channel("c").serve(lambda request: "parent"):
            gevent.spawn(bob.channel("other").subscribe().receive)
            gevent.sleep(0.01)
            if (child := os.fork()) == 0:
                with blocking.join(**local(ann)) as own:
                    time.sleep(0.5)
                    print(own.channel("c").request(timeout=PATIENCE).text)
                sys.exit()
            print(os.waitpid(child, 0)[1])
    """
    assert outcome(patched(source)) == (0, "parent\n0\n", "")


def test_exit_from_a_signal_handler_during_a_callback_ends_the_program(patched):
    source = """
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
        bob.channel("c").subscribe().listen(lambda _: signal.raise_signal(signal.SIGTERM))
        ann.channel("c").publish("x")
        time.sleep(5)
    """
    assert outcome(patched(source)) == (7, "", "")


@pytest.mark.parametrize("patch", ["", PATCH], ids=["threads", "greenlets"])
def test_a_later_exit_handler_can_wait_for_listeners(script, patch):
    handler = """
        import atexit
        atexit.register(lambda: print([listener.wait(timeout=5) for listener in listeners]))
    """
    source = """
        mesh, busy = blocking.join(**local(echo=True, leave_timeout=0)), threading.Event()

        def wait_forever(message):
            busy.set()
            mesh.channel("silent").subscribe().receive()

        listeners = [
            mesh.channel(name).subscribe().listen(wait_forever, concurrency=2) for name in "ab"
        ]
        mesh.channel("a").publish("x")
        busy.wait()
    """
    status, stdout, stderr = outcome(
        script(source, before_imports=patch + textwrap.dedent(handler))
    )
    assert (status, stdout) == (0, "[None, None]\n"), stderr
    assert "Traceback" not in stderr


def test_native_threads_leave_no_event_loop_open(script):
    source = """
        mesh = blocking.join(**local(echo=True, leave_timeout=0))

        def use():
            called = threading.Event()
            # The patched `sleep` gives the listener's thread a hub.
            with mesh.channel("c").subscribe().listen(lambda _: (time.sleep(0.001), called.set())):
                mesh.channel("c").publish("x")
                called.wait()
            threading.Thread(target=mesh.members).start()
            eventually(lambda: threading.active_count() == threads)
            return len(os.listdir("/dev/fd"))

        import gc
        gc.disable()
        threads = threading.active_count()
        counts = [use() for _ in range(10)]
        assert counts[-1] < counts[0] + 9, counts
    """
    status, _, stderr = outcome(
        script(source, before_imports=PATCH.replace("()", "(thread=False)"))
    )
    assert (status, "Traceback" in stderr) == (0, False), stderr


def test_idle_greenlets_are_not_resumed(patched):
    source = """
        import greenlet
        mesh = blocking.join(**local())
        waiting = [gevent.spawn(mesh.channel("c").subscribe().receive) for _ in range(10)]
        time.sleep(0.5)
        resumed = set()
        greenlet.settrace(lambda _, switch: resumed.add(switch[1]))
        time.sleep(0.6)
        greenlet.settrace(None)
        assert resumed.isdisjoint(waiting)
    """
    status, _, stderr = outcome(patched(source, setup=""))
    assert status == 0, stderr


def test_a_wakeup_that_a_signal_handler_interrupts_is_repeated(patched):
    source = """
        mesh = blocking.join(**local(echo=True, leave_timeout=0))
        waiting = gevent.spawn(mesh.channel("c").subscribe().receive)
        time.sleep(0.05)
        [waiters] = peerchannel._hub._waiters.values()
        take = waiters.source.take

        def interrupted():
            if tokens := take():
                waiters.source.take = take
                raise KeyboardInterrupt
            return tokens

        waiters.source.take = interrupted
        try:
            mesh.channel("c").publish("kept")
            time.sleep(PATIENCE)
        except KeyboardInterrupt:
            print(waiting.get(timeout=PATIENCE).text)
    """
    assert outcome(patched(source, setup=""))[:2] == (0, "kept\n")
