"""Headers, message ids, and history by time."""

import pickle
import time
from datetime import UTC, datetime, timedelta

import pytest
from support import PATIENCE, take, texts

from peerchannel import Closed, Message, StoreFolder


def test_headers_and_id_reach_readers_pickles_and_exports(join, tmp_path):
    archive = join(store=tmp_path / "archive")
    inbox, channel = archive.channel("c").subscribe(), join(archive).channel("c")
    pairs = [("via", "ann"), ("täble", ""), ("via", "bob")]
    channel.publish("plain")
    channel.publish("keyed", key="k", headers={"a": "1"})
    channel.publish("tea", id="order-17", headers=iter(pairs)).stored(timeout=PATIENCE)
    plain, keyed, tea = take(inbox, 3)
    assert (plain.id, plain.headers, keyed.key, keyed.headers) == (None, {}, b"k", {"a": "1"})
    exported = {}
    StoreFolder(tmp_path / "archive").export(lambda m: exported.update({m.text: m}))
    for copy in [tea, pickle.loads(pickle.dumps(tea)), exported["tea"]]:
        assert (copy.id, copy.header_items) == ("order-17", pairs)
        assert copy.headers == {"via": "ann", "täble": ""}


def test_a_pickle_without_headers_still_loads(ann):
    fields = ("c", ann.node_id, "ann", 1, 2, "reliable", 1500, b"", b"tea", False, False)
    message = Message._unpickle(fields)
    assert (message.text, message.id, message.headers) == ("tea", None, {})
    assert message.published == datetime(1970, 1, 1, 0, 0, 1, 500_000, UTC)


def test_a_repeated_id_counts_once(ann, bob):
    inbox = ann.channel("c").subscribe()
    for id in ["1", "1", "2"]:
        bob.channel("c").publish(id, id=id)
    assert texts(inbox, 2) == ["1", "2"]


@pytest.mark.parametrize(
    ("options", "error", "message"),
    [
        ({"id": ""}, ValueError, "1 to 128"),
        ({"headers": {"": "x"}}, ValueError, "needs a name"),
        ({"headers": {"a": "x" * 5000}}, ValueError, "limit is 4096"),
        ({"headers": {"a": 1}}, TypeError, "mapping of str to str"),
        ({"headers": "a=1"}, TypeError, "mapping of str to str"),
        ({"headers": ("ab", "cd")}, TypeError, "mapping of str to str"),
    ],
)
def test_a_bad_header_or_id_is_rejected(ann, options, error, message):
    with pytest.raises(error, match=message):
        ann.channel("c").publish("tea", **options)


def test_history_starts_at_a_time_and_can_end_when_caught_up(join, tmp_path):
    channel = join(join(store=tmp_path / "archive")).channel("c")
    for text in "abc":
        channel.publish(text).stored(timeout=PATIENCE)
        time.sleep(0.01)

    def history(since):
        return list(channel.subscribe(since=since, until_caught_up=True))

    messages = history(timedelta(hours=1))
    assert [message.text for message in messages] == ["a", "b", "c"]
    second = messages[1].published
    assert history(second) == messages[1:]
    assert history(second.astimezone().replace(tzinfo=None)) == messages[1:]
    assert history(second + timedelta(milliseconds=1)) == messages[2:]
    assert history(datetime(1960, 1, 1, tzinfo=UTC)) == messages
    assert history(second + timedelta(days=1)) == []


def test_a_caught_up_subscription_stays_ended_and_has_a_cursor(join, tmp_path):
    archive = join(store=tmp_path / "archive")
    channel = join(archive).channel("c")
    channel.publish("old").stored(timeout=PATIENCE)
    first = archive.subscribe("#", last=10, until_caught_up=True)
    assert [message.text for message in first] == ["old"]
    channel.publish("new").stored(timeout=PATIENCE)
    with pytest.raises(Closed):
        first.receive(timeout=PATIENCE)
    second = archive.subscribe("#", cursor=first.cursor, until_caught_up=True)
    assert [message.text for message in second] == ["new"]
    with pytest.raises(ValueError, match="until_caught_up needs"):
        channel.subscribe(until_caught_up=True)
