"""Publishing and subscribing."""

import math
import mmap
import pickle
import sys
import time
from pathlib import Path

import pytest
from support import PATIENCE, take, texts

from peerchannel import (
    Closed,
    Gap,
    Incomplete,
    Lagged,
    Loss,
    Message,
    MessagesLost,
    PublishError,
    TimedOut,
)


def test_a_message_tells_its_origin(ann, bob):
    inbox = bob.channel("chat").subscribe()
    before = time.time()
    published = ann.channel("chat").publish("grüß\x1b[2J", key="k")
    (message,) = take(inbox, 1)
    assert (message.payload, message.text) == ("grüß\x1b[2J".encode(), "grüß\x1b[2J")
    assert (message.channel, message.key, message.lane) == ("chat", b"k", "reliable")
    assert (message.sender, message.sender_name) == (ann.node_id, "ann")
    assert (message.epoch, message.sequence) == (published.epoch, 1)
    assert (message.own, message.history) == (False, False)
    assert before - 1 <= message.timestamp <= time.time() + 1
    assert str(message) == "ann: grüß\\u{1b}[2J"
    assert repr(message) == f'<Message 1 from "ann" in "chat": {message.payload!r}>'


def test_a_message_can_be_pickled_and_hashed(ann, bob):
    inbox = bob.channel("chat").subscribe()
    ann.channel("chat").publish(b"\xff", key="k")
    ann.channel("chat").publish(b"\xff", key="k")
    first, second = take(inbox, 2)
    copy = pickle.loads(pickle.dumps(first))
    for name in dir(Message):
        if not name.startswith("_"):
            assert getattr(copy, name) == getattr(first, name)
    assert len({first, copy, second}) == 2


def test_any_buffer_is_a_payload(join):
    channel = join(echo=True).channel("c")
    inbox = channel.subscribe()
    for payload in [b"\xff\0", bytearray(b"ab"), memoryview(b"abcd")[::2], ""]:
        channel.publish(payload)
    assert [message.payload for message in take(inbox, 4)] == [b"\xff\0", b"ab", b"ac", b""]
    with pytest.raises(TypeError, match="bytes-like object, not int"):
        channel.publish(5)


def test_payloads_of_every_small_size_arrive_intact(ann, bob):
    inbox = bob.channel("c").subscribe(lossless=True)
    channel = ann.channel("c")
    payloads = [bytes([size % 251]) * size for size in range(1100)]
    for payload in payloads:
        channel.publish(payload)
    assert [message.payload for message in take(inbox, len(payloads))] == payloads


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_a_temporary_channel_handle_does_not_cost_a_block_per_message(join):
    def resident():
        return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE

    mesh, count = join(echo=True), 30_000
    inbox = mesh.channel("c").subscribe()
    before = resident()
    for _ in range(count):
        mesh.channel("c").publish(b"x")
    assert resident() - before < count * 2048
    assert len(take(inbox, count)) == count


def test_receipts_tell_who_has_a_message(ann, bob):
    published = ann.channel("c").publish("hello")
    published.committed(timeout=PATIENCE)
    reached = published.delivered(timeout=PATIENCE)
    assert (reached.members, reached.of, reached.everybody) == (1, 1, True)
    assert published.delivered(timeout=None) == reached


def test_a_lone_node_commits_nothing(ann):
    published = ann.channel("c").publish("hello")
    with pytest.raises(TimedOut, match=r"no member acknowledged the message within 0\.05 s"):
        published.committed(timeout=0.05)
    assert not published.delivered(timeout=0).everybody


def test_a_message_over_the_limit_is_rejected(join):
    with pytest.raises(PublishError, match=r"101 bytes.* 100"):
        join(config={"max_message": 100}).channel("c").publish(bytes(101))


def test_publishing_more_than_is_held_waits_for_the_first_neighbor(join, pool):
    early = join(config={"max_message": 1000, "held_alone_bytes": 2000})
    channel = early.channel("c")
    channel.publish(bytes(1000))
    channel.publish(bytes(1000))
    with pytest.raises(TimedOut):
        channel.publish(bytes(1000), timeout=0.05)
    publishing = pool.submit(lambda: [channel.publish(bytes(1000)) for _ in range(20)])
    join(early, role="custodian")
    assert publishing.result(PATIENCE)[-1].sequence == 22


def test_a_volatile_message_is_a_datagram(join):
    channel = join(echo=True).channel("c")
    inbox = channel.subscribe()
    channel.publish_volatile("52.5", key="position")
    assert [(m.lane, m.key, m.text) for m in take(inbox, 1)] == [("volatile", b"position", "52.5")]
    with pytest.raises(PublishError):
        channel.publish_volatile(bytes(100_000))


def test_a_pattern_selects_channels(ann, bob):
    inbox = bob.subscribe("sensors/+/heat")
    for name in ["sensors/attic/damp", "sensors/attic/heat", "sensors/cellar/heat"]:
        ann.channel(name).publish("1").committed(timeout=PATIENCE)
    assert [m.channel for m in take(inbox, 2)] == ["sensors/attic/heat", "sensors/cellar/heat"]


def test_a_late_member_gets_history_and_latest_values(join, ann, bob):
    for key, value in [("a", "1"), ("b", "2"), ("a", "3")]:
        ann.channel("c").publish(value, key=key).committed(timeout=PATIENCE)
    channel = join(ann).channel("c")
    # Messages from just before the join may arrive as live ones. After this, all are history.
    assert texts(channel.subscribe(since=3600), 3) == ["1", "2", "3"]
    last = take(channel.subscribe(last=2), 2)
    assert [(message.text, message.history) for message in last] == [("2", True), ("3", True)]
    assert {m.key: m.text for m in take(channel.subscribe(latest=True), 2)} == {
        b"a": "3",
        b"b": "2",
    }


def test_a_cursor_resumes_after_the_last_message_read(join, ann, bob):
    for text in "abc":
        ann.channel("c").publish(text)
    with bob.channel("c").subscribe(cursor=None, last=3) as inbox:
        assert texts(inbox, 1) == ["a"]
    assert texts(join(ann).channel("c").subscribe(cursor=inbox.cursor, last=1), 2) == ["b", "c"]
    with pytest.raises(ValueError, match='for the channel "c"'):
        bob.channel("other").subscribe(cursor=inbox.cursor)


def test_a_slow_reader_is_told_what_it_missed(join):
    channel = join(echo=True, config={"subscription_items": 4}).channel("c")
    items, only_messages = channel.subscribe(), channel.subscribe()
    lossless = channel.subscribe(lossless=True)
    for number in range(10):
        channel.publish(str(number))
    assert texts(lossless, 10) == list("0123456789")
    report, *rest = take(items, 5)
    assert isinstance(report, Lagged)
    assert isinstance(report, Loss)
    assert (report.count, [message.text for message in rest]) == (6, list("6789"))
    with pytest.raises(MessagesLost, match=r"^6 messages missed") as raised:
        next(only_messages.messages())
    assert raised.value.report == report
    assert next(only_messages.messages()).text == "6"


def test_a_message_over_the_limit_of_a_channel_is_a_gap(ann, bob):
    inbox = bob.channel("c", max_message=10).subscribe()
    for payload in ["first", bytes(11), "last"]:
        ann.channel("c").publish(payload)
    first, gap, last = take(inbox, 3)
    assert [type(item) for item in (first, gap, last)] == [Message, Gap, Message]
    assert (gap.sender, gap.first, gap.count, gap.reason) == (ann.node_id, 2, 1, "too_large")
    assert str(gap).startswith("[1 message missing from ann")


def test_history_that_never_came_is_reported(ann):
    inbox = ann.channel("c").subscribe(last=5)
    ann.leave()
    assert [(type(item), item.reason) for item in inbox] == [(Incomplete, "history_unanswered")]


def test_closing_ends_a_subscription_for_a_waiting_reader(ann, pool):
    inbox = ann.channel("c").subscribe()
    reading = pool.submit(list, inbox)
    with pytest.raises(TimeoutError):
        inbox.receive(timeout=0.05)
    inbox.close()
    assert reading.result(PATIENCE) == []
    with pytest.raises(Closed, match="<Subscription to 'c'> has ended"):
        inbox.receive(timeout=math.inf)


def test_threads_share_a_channel_and_a_subscription(ann, bob, pool):
    inbox, channel = bob.channel("c").subscribe(lossless=True), ann.channel("c")
    readers = [pool.submit(texts, inbox, 500) for _ in range(4)]
    list(pool.map(channel.publish, map(str, range(2000))))
    received = [int(text) for reader in readers for text in reader.result(PATIENCE)]
    assert sorted(received) == list(range(2000))


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda mesh: mesh.channel(""), "empty"),
        (lambda mesh: mesh.subscribe("a/#/b"), "#"),
        (lambda mesh: mesh.subscribe("#", last=-1), "^last: -1 is out of range"),
        (lambda mesh: mesh.subscribe("#", last=1, latest=True), "only one of"),
        (lambda mesh: mesh.subscribe("#", cursor="nonsense"), "^cursor: "),
        (lambda mesh: mesh.subscribe("#").receive(timeout=math.nan), "0 s or more"),
        (lambda mesh: mesh.subscribe("#").receive(timeout=10**400), "out of range"),
        (lambda mesh: mesh.channel("c", max_message=10**40), "number is out of range"),
        (lambda mesh: mesh.send_direct("hi", to="bob"), "not a node id"),
        (lambda mesh: mesh.set_metadata(bytes(513)), "512"),
        (lambda mesh: mesh.admit_by_ticket(lifetime=1, uses=0), "1 or more"),
    ],
)
def test_a_bad_argument_is_a_value_error(ann, call, message):
    with pytest.raises(ValueError, match=message):
        call(ann)
