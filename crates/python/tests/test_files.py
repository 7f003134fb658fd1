"""Sending and receiving files and folders."""

import asyncio
import os

import pytest
from support import PATIENCE, local, output, take

import peerchannel
from peerchannel import Closed, FailedFile, FileError, TimedOut


@pytest.fixture
def report(tmp_path):
    """A file of several pieces."""
    (file := tmp_path / "report.bin").write_bytes(os.urandom(600_000))
    return file


def test_a_file_reaches_all_members(join, ann, bob, report, tmp_path):
    members = [bob, join(ann)]
    inboxes = [mesh.files(folder=tmp_path / mesh.node_id / "new") for mesh in members]
    sent = ann.files().send(report, count=2, timeout=PATIENCE)
    assert (sent.name, sent.size, sent.is_folder) == ("report.bin", 600_000, False)
    assert sorted(sent.members) == sorted(mesh.node_id for mesh in members)
    for inbox in inboxes:
        (received,) = take(inbox, 1)
        assert (received.hash, received.path.read_bytes()) == (sent.hash, report.read_bytes())


def test_a_folder_reaches_only_the_named_member(join, ann, bob, tmp_path):
    (album := tmp_path / "album").mkdir()
    (album / "a.txt").write_text("a")
    (album / "link").symlink_to("../outside")
    with bob.files(folder=tmp_path / "bob") as inbox, join(ann).files(folder=tmp_path / "eve"):
        sent = ann.files().send(str(album), to="bob", timeout=PATIENCE)
        assert (sent.members, sent.skipped) == ([bob.node_id], [album / "link"])
        (received,) = take(inbox, 1)
    assert received.is_folder
    assert {file.name: file.read_text() for file in received.path.iterdir()} == {"a.txt": "a"}
    assert list((tmp_path / "eve").iterdir()) == []


def test_replace_leaves_only_the_newest_version(ann, bob, tmp_path):
    with bob.files(folder=tmp_path / "bob", replace=True) as inbox, ann.files() as files:
        for version in ("v1", "v2", "v1"):
            (tmp_path / "app.conf").write_text(version)
            files.send(tmp_path / "app.conf", to="bob", timeout=PATIENCE)
            (received,) = take(inbox, 1)
            assert (received.path.name, received.path.read_text()) == ("app.conf", version)
    with pytest.raises(ValueError, match="replace needs a folder"):
        ann.files(replace=True)


def test_both_sides_learn_of_a_declined_file(ann, bob, report, tmp_path):
    inbox = bob.files(folder=tmp_path / "bob", max_size=1000)
    with pytest.raises(FileError, match=r'declined "report\.bin"'):
        ann.files().send(report, to="bob", timeout=PATIENCE)
    (failed,) = take(inbox, 1)
    assert isinstance(failed, FailedFile)
    assert "the limit is 1000" in failed.reason


def test_an_offer_outlasts_its_timeout(ann, bob, report, tmp_path):
    with ann.files() as files:
        with pytest.raises(TimedOut, match=r'"report\.bin" was not delivered within 0\.05 s'):
            files.send(report, timeout=0.05)
        assert take(bob.files(folder=tmp_path / "bob"), 1)[0].name == "report.bin"


def test_a_channel_has_one_exchange_at_a_time(ann, bob, report, tmp_path):
    with bob.files(), pytest.raises(ValueError, match="already open"):
        bob.files()
    with bob.files(folder=tmp_path / "bob"):
        assert ann.files().send(report, to="bob", timeout=PATIENCE).members == [bob.node_id]


def test_bad_arguments_name_their_cause(ann, report, tmp_path):
    with pytest.raises(FileError, match=r"report\.bin as the folder"):
        ann.files(folder=report)
    with ann.files() as files:
        with pytest.raises(FileError, match="missing: No such file"):
            files.send(tmp_path / "missing")
        with pytest.raises(ValueError, match="only one of to and count"):
            files.send(report, to="bob", count=2)
        with pytest.raises(ValueError, match="without a folder"):
            files.receive()


def test_leaving_ends_sending_and_receiving(ann, report, tmp_path, pool):
    files = ann.files(folder=tmp_path / "ann")
    sending, receiving = pool.submit(files.send, report), pool.submit(list, files)
    ann.leave()
    assert isinstance(sending.exception(PATIENCE), Closed)
    assert receiving.result(PATIENCE) == []


async def test_two_members_send_to_each_other_at_once(tmp_path):
    for name in "abcd":
        (tmp_path / name).write_text("equal content")
    async with (
        asyncio.timeout(PATIENCE),
        peerchannel.join(**local(name="ann")) as ann,
        peerchannel.join(**local(ann, name="bob")) as bob,
        ann.files(folder=tmp_path / "ann") as at_ann,
        bob.files(folder=tmp_path / "bob") as at_bob,
    ):
        await asyncio.gather(
            *[at_ann.send(tmp_path / name, to="bob") for name in "abc"],
            at_bob.send(tmp_path / "d", to="ann"),
        )
        assert {(await anext(at_bob)).name for _ in range(3)} == set("abc")
        assert (await anext(at_ann)).name == "d"


def test_the_command_sends_to_python(ann, command, report, tmp_path):
    inbox = ann.files(folder=tmp_path / "ann")
    near = ["--open", "--listen=127.0.0.1:0", f"--resolver=static:{ann.local_address}"]
    output(command("send-file", "test", report, *near))
    assert take(inbox, 1)[0].path.read_bytes() == report.read_bytes()
