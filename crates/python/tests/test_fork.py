"""A forked child holds none of its parent's sockets and locks, and keeps its own files."""

import os
import signal
import sys
import textwrap

import pytest
from support import outcome

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs fork and /proc")

PRELUDE = """
    import fcntl, multiprocessing, socket, warnings
    warnings.simplefilter("ignore", DeprecationWarning)  # fork with threads
    files = dict(identity="key", state_folder="state", store="store")

    def open_files():
        paths = [f"/proc/self/fd/{number}" for number in os.listdir("/proc/self/fd")]
        return {os.readlink(path) for path in paths if os.path.exists(path)}

    def sockets(protocol):
        with open(f"/proc/self/net/{protocol}") as table:
            return open_files() & {f"socket:[{line.split()[9]}]" for line in table}

    def in_child(check):
        if os.fork() == 0:
            check()
            sys.exit()
        assert os.wait()[1] == 0
"""


@pytest.fixture
def forking(script):
    return lambda source: script(textwrap.dedent(PRELUDE) + textwrap.dedent(source))


@pytest.fixture(params=["/proc/self", "/missing"], ids=["proc", "portable"])
def anywhere(request, forking):
    """Runs a program with `/proc`, and as on a system without it."""
    setup = f"peerchannel._descriptors._PROC = {request.param!r}\n"
    return lambda source: forking(setup + textwrap.dedent(source))


@pytest.mark.parametrize("option", ["store", "outbox"])
def test_the_parent_rejoins_while_pool_workers_live(anywhere, option):
    source = f"""
        files["{option}"] = files.pop("store")
        mesh = blocking.join(**local(**files))
        with multiprocessing.get_context("fork").Pool(2) as pool:
            mesh.leave()
            blocking.join(**local(listen=mesh.local_address, **files)).leave()
            print(pool.map(abs, [-1, -2]))
    """
    assert outcome(anywhere(source)) == (0, "[1, 2]\n", "")


def test_a_killed_parent_restarts_while_its_child_lives(forking, join, tmp_path):
    source = """
        mesh = blocking.join(**local(**files))
        if child := os.fork():
            print(child, mesh.local_address)
        time.sleep(PATIENCE)
    """
    parent = forking(source)
    child, address = parent.stdout.readline().split()
    try:
        parent.kill()
        parent.wait()
        paths = {"identity": "key", "state_folder": "state", "store": "store"}
        mesh = join(listen=address, **{name: tmp_path / path for name, path in paths.items()})
        assert mesh.local_address == address
    finally:
        os.kill(int(child), signal.SIGKILL)


def test_a_child_releases_tcp_sockets_and_keeps_the_programs_descriptors(forking):
    source = """
        server = socket.create_server(("127.0.0.1", 0))
        own = socket.socket(type=socket.SOCK_DGRAM)
        own.bind(server.getsockname())
        resolver = f"dns:mesh.test:4000@127.0.0.1:{server.getsockname()[1]}"
        mesh = blocking.join(**local(resolver=resolver, literal_name=True, **files))
        # A truncated answer makes the node ask again over TCP.
        query, client = own.recvfrom(512)
        own.sendto(query[:2] + bytes([0x83, 0x80]) + query[4:], client)
        accepted, _ = server.accept()
        notes = open("state/notes.lock", "w")
        fcntl.flock(notes, fcntl.LOCK_EX)
        reader = open("store/format")

        def name(file):
            return os.readlink(f"/proc/self/fd/{file.fileno()}")

        programs = {name(file) for file in [server, accepted, own, notes, reader]}
        assert sockets("tcp") - programs

        def check():
            assert programs <= open_files()
            assert (sockets("tcp") | sockets("udp")) <= programs

        in_child(check)
    """
    status, _, stderr = outcome(forking(source))
    assert status == 0, stderr


def test_a_child_releases_the_lock_of_a_download(anywhere):
    source = """
        mesh = blocking.join(**local())
        receiving = mesh.files(folder="inbox")
        sender = blocking.join(**local(mesh))
        with open("large", "wb") as file:
            file.truncate(256 << 20)
        sending = sender.files()
        sending.send("large", count=0)

        def locks():
            return {path for path in open_files() if ".lock" in path}

        def check():
            assert not locks()

        eventually(locks)
        in_child(check)
        os._exit(0)
    """
    assert outcome(anywhere(source)) == (0, "", "")


def test_a_child_that_exits_through_with_blocks_does_not_disturb_the_parent(forking):
    source = """
        with blocking.join(**local(**files)) as mesh, mesh.channel("c").serve(lambda _: "parent"):
            in_child(lambda: blocking.join(**local(mesh)).wait_online(timeout=PATIENCE))
            with blocking.join(**local(mesh)) as other:
                print(other.channel("c").request(timeout=PATIENCE).text)
            try:
                blocking.join(**local(store="store"))
            except peerchannel.JoinError:
                print("locked")
    """
    assert outcome(forking(source)) == (0, "parent\nlocked\n", "")


def test_a_child_tells_the_librarys_locks_and_sockets_from_similar_ones(anywhere):
    source = """
        mesh = blocking.join(**local())
        mesh.files(folder="inbox")
        os.makedirs("inbox/.peerchannel-versions", exist_ok=True)
        own = open("inbox/.my-app.lock", "w")
        versions = open("inbox/.peerchannel-versions/.lock", "w")
        fcntl.flock(own, fcntl.LOCK_EX), fcntl.flock(versions, fcntl.LOCK_EX)
        left = blocking.join(**local())
        left.leave()
        successor = socket.socket(type=socket.SOCK_DGRAM)
        successor.bind(("127.0.0.1", int(left.local_address.split(":")[1])))
        socket.setdefaulttimeout(PATIENCE)

        def check():
            assert os.path.abspath(own.name) in open_files()
            assert os.path.abspath(versions.name) not in open_files()
            assert sockets("udp") == {f"socket:[{os.fstat(successor.fileno()).st_ino}]"}
            assert socket.getdefaulttimeout() == PATIENCE

        in_child(check)
        assert os.get_blocking(successor.fileno())
    """
    assert outcome(anywhere(source)) == (0, "", "")


def test_a_child_releases_a_port_that_the_runtime_does_not_watch(forking):
    source = """
        import contextlib, glob, select
        mesh = blocking.join(**local())

        def numbers(name):
            paths = filter(os.path.exists, glob.glob("/proc/self/fd/*"))
            return [int(os.path.basename(path)) for path in paths if os.readlink(path) == name]

        [port] = sockets("udp")
        with select.epoll.fromfd(os.dup(numbers("anon_inode:[eventpoll]")[0])) as epoll:
            for number in numbers(port):
                with contextlib.suppress(FileNotFoundError):
                    epoll.unregister(number)

        def check():
            assert not sockets("udp")

        in_child(check)
        os._exit(0)
    """
    assert outcome(forking(source)) == (0, "", "")


def test_joins_and_leaves_wait_for_a_fork(script):
    # A hook that is registered before the package's runs after it, just before the fork.
    hook = "import os; os.register_at_fork(before=lambda: race())\n"
    source = """
        import warnings
        warnings.simplefilter("ignore", DeprecationWarning)  # fork with threads
        mesh = blocking.join(**local())
        calls = [mesh.leave, lambda: blocking.join(**local())]
        racing = [threading.Thread(target=call) for call in calls]

        def race():
            for thread in racing:
                thread.start()
                thread.join(1)
            print([thread.is_alive() for thread in racing])

        if os.fork() == 0:
            os._exit(0)
        for thread in racing:
            thread.join()
    """
    assert outcome(script(source, before_imports=hook)) == (0, "[True, True]\n", "")
