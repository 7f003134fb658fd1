"""Helpers of the tests and of the programs that they start. All nodes stay on loopback."""

import time

PASSWORD = "violet anchor tundra pickle orbit lamp"

# Seconds after which something that should happen is a failure. Generous, for loaded machines.
PATIENCE = 60


def local(near=None, **options):
    """The arguments of `join` for a node that finds `near`, which is a mesh or an address."""
    address = getattr(near, "local_address", near)
    resolver = f"static:{address}" if near else "none"
    if not options.keys() & {"password", "password_file", "certificate", "ticket", "ticket_file"}:
        options.setdefault("open", True)
    return {"mesh": "test", "listen": "127.0.0.1:0", "resolver": resolver, **options}


def take(receiver, count):
    return [receiver.receive(timeout=PATIENCE) for _ in range(count)]


def texts(receiver, count):
    return [message.text for message in take(receiver, count)]


def next_event(events, kind, **fields):
    deadline = time.monotonic() + PATIENCE
    while True:
        event = events.receive(timeout=max(deadline - time.monotonic(), 0))
        if event.kind == kind and all(getattr(event, k) == v for k, v in fields.items()):
            return event


def eventually(condition):
    deadline = time.monotonic() + PATIENCE
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.02)
    return result


def outcome(process, stdin=""):
    """Waits for a process, and returns its status, stdout and stderr."""
    stdout, stderr = process.communicate(stdin, timeout=PATIENCE)
    return process.returncode, stdout, stderr


def output(process, stdin=""):
    status, stdout, stderr = outcome(process, stdin)
    assert status == 0, stderr
    return stdout
