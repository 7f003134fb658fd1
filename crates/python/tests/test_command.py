"""Python members and the `peerchannel` command in one mesh."""

import pytest
from support import PASSWORD, PATIENCE, next_event, output, take, texts


@pytest.fixture
def python(join):
    return join(name="python", password=PASSWORD, role="custodian")


@pytest.fixture
def rust(command, python, tmp_path):
    (file := tmp_path / "password").write_text(PASSWORD)
    options = ["--name=rust", f"--password-file={file}", "--listen=127.0.0.1:0"]
    options.append(f"--resolver=static:{python.local_address}")
    return lambda subcommand, *arguments: command(subcommand, "test", *arguments, *options)


def test_python_receives_from_the_command(python, rust):
    inbox = python.channel("chat").subscribe()
    output(rust("publish", "--channel=chat"), "one\ntwo\n")
    assert texts(inbox, 2) == ["one", "two"]


def test_the_command_receives_from_python(python, rust):
    python.channel("chat").publish("hello")
    subscriber = rust("subscribe", "--channel=chat", "--history=1", "--count=1")
    assert output(subscriber) == "python: hello\n"


def test_python_answers_the_command(python, rust):
    requests = python.channel("shout").requests()
    requester = rust("request", "hi", "--channel=shout", f"--timeout={PATIENCE}s")
    (request,) = take(requests, 1)
    request.reply(request.payload.upper())
    assert output(requester) == "HI"


def test_the_command_answers_python(python, rust):
    rust("reply", "--channel=sort", "--command=sort")
    reply = python.channel("sort").request("b\na\n", timeout=PATIENCE)
    assert reply.text.split() == ["a", "b"]


def test_python_uses_an_archive_of_the_command(python, rust, join):
    rust("archive", "--store=archive")
    python.channel("orders").publish("2 teapots").stored(timeout=PATIENCE)
    (archive,) = [member for member in python.members() if member.archive]
    python.leave()
    reader = join(archive.addresses[0], password=PASSWORD)
    assert texts(reader.channel("orders").subscribe(last=1), 1) == ["2 teapots"]


def test_the_command_uses_a_python_archive(python, rust, join, tmp_path):
    archive = join(python, password=PASSWORD, store=tmp_path / "archive")
    next_event(python.events(), "member_up", node_id=archive.node_id)
    output(rust("publish", "2 teapots", "--channel=orders", "--stored=1"))
    assert archive.store_usage().streams == 1
