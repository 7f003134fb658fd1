"""Monitoring a store, and the tools for its folder."""

import time
from datetime import UTC, datetime, timedelta

import pytest
from support import PATIENCE, eventually, next_event, take

from peerchannel import Closed, Damage, Keep, Store, StoreError, StoreFolder


@pytest.fixture
def path(tmp_path):
    return tmp_path / "store"


@pytest.fixture
def archive(join, path):
    archive = join(store=Store(path, keep=[Keep("s/#", max_bytes=1 << 24, max_age=3600)]))
    with join(archive) as writer:
        for text in ["first", "the second", "third"]:
            writer.channel("s/a").publish(text).stored(timeout=PATIENCE)
        writer.channel("s/b").publish("on", key="lamp").stored(timeout=PATIENCE)
    return archive


def exported(folder, **options):
    texts = []
    folder.export(lambda message: texts.append(message.text), **options)
    return texts


def test_the_status_describes_the_store(archive, ann, path):
    eventually(lambda: archive.store_status().health.messages == 4)
    eventually(lambda: archive.store_status().is_caught_up)
    status = archive.store_status()
    (rule,) = status.health.rules
    assert (rule.pattern, rule.max_bytes, rule.max_age) == ("s/#", 1 << 24, 3600)
    assert (status.id, status.failure) == (StoreFolder(path).contents().id, None)
    assert status.syncs >= 4
    assert ann.store_status() is None
    archive.leave()
    with pytest.raises(Closed):
        archive.store_status()


def test_a_running_store_is_exported_backed_up_and_purged(archive, path, tmp_path):
    folder = StoreFolder(path)
    assert folder.contents().channels["s/a"].newest == pytest.approx(time.time(), abs=600)
    assert exported(folder, channel="s/a") == ["first", "the second", "third"]
    assert exported(folder, pattern="s/+", latest=True) == ["on"]
    assert folder.back_up(tmp_path / "copy").messages == 4
    assert folder.purge(pattern="#", before=datetime.now(UTC) - timedelta(hours=1)).messages == 0
    assert folder.purge(channel="s/a").messages == 3
    assert exported(folder) == ["on"]
    assert len(exported(StoreFolder(tmp_path / "copy"))) == 4
    folder.acknowledge_loss()
    assert folder.verify().intact


def test_an_exception_ends_a_long_export(archive, join, path):
    channel, calls = join(archive).channel("s/large"), []
    for _ in range(5):
        channel.publish(bytes(600_000)).stored(timeout=PATIENCE)
    assert len(exported(StoreFolder(path))) == 9
    with pytest.raises(ZeroDivisionError):
        StoreFolder(path).export(lambda message: calls.append(message) or 1 / 0)
    assert len(calls) == 1


def test_bad_arguments_erase_nothing(archive, path):
    with pytest.raises(StoreError, match="missing"):
        StoreFolder(path / "missing")
    folder = StoreFolder(path)
    for options in [
        {},
        {"channel": "s/a", "pattern": "#"},
        {"pattern": "#/a"},
        {"pattern": "#", "before": float("nan")},
        {"pattern": "#", "before": timedelta(days=1)},
    ]:
        with pytest.raises((ValueError, TypeError)):
            folder.purge(**options)
    assert len(exported(folder)) == 4


def test_damage_is_reported_by_the_tools_an_event_and_a_gap(archive, join, path):
    archive.leave()
    for segment in path.glob("*.log"):
        segment.write_bytes(segment.read_bytes().replace(b"the second", b"THE SECOND"))
    found = StoreFolder(path).verify()
    assert not found.intact
    assert [(loss.kind, loss.channel, loss.first) for loss in found.losses] == [
        ("messages", "s/a", 2)
    ]

    restarted = join(store=path)
    first, gap, third = take(join(restarted).channel("s/a").subscribe(last=10), 3)
    assert (first.text, gap.damaged, third.text) == ("first", True, "third")
    damage = Damage(**next_event(restarted.events(), "store_damaged").details)
    assert (damage.file, damage.messages) == (found.damage[0].file, 1)
