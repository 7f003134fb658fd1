"""Archives and outboxes."""

import pytest
from support import PATIENCE, eventually, next_event, texts

from peerchannel import JoinError, Keep, LeaveError, PublishError, Store, TimedOut


def test_an_archive_serves_history_after_a_restart(join, tmp_path):
    archive = join(store=tmp_path)
    with join(archive) as writer:
        writer.channel("orders").publish("2 teapots").stored(timeout=PATIENCE)
    assert archive.store_usage().archive_bytes > 0
    archive.leave()
    reader = join(join(store=tmp_path))
    assert [member.archive for member in reader.wait_members() if not member.own] == [True]
    assert texts(reader.channel("orders").subscribe(last=10), 1) == ["2 teapots"]
    assert reader.store_usage() is None


def test_an_archive_keeps_only_matching_channels(join, tmp_path):
    archive = join(store=Store(tmp_path, keep=[Keep("kept/#", max_bytes=1 << 24, max_age=3600)]))
    other = join(archive)
    other.channel("kept/a").publish("1").stored(timeout=PATIENCE)
    with pytest.raises(TimedOut, match="0 of 1 archives"):
        other.channel("other").publish("2").stored(timeout=0.3)


def test_the_next_run_sends_the_outbox(join, ann, tmp_path):
    with join(outbox=tmp_path) as offline:
        offline.channel("c").publish("sent later")
        assert offline.store_usage().outbox_messages == 1
        with pytest.raises(TimedOut):
            offline.flush_outbox(timeout=0.01)
    inbox = ann.channel("c").subscribe()
    join(ann, outbox=tmp_path, leave_timeout=PATIENCE).leave()
    assert texts(inbox, 1) == ["sent later"]


def test_an_outbox_can_wait_for_a_first_archive(join, ann, tmp_path):
    sensor = join(ann, store=Store(tmp_path / "outbox", outbox_only=True, require_archive="c"))
    sensor.channel("c").publish("kept").committed(timeout=PATIENCE)
    with pytest.raises(TimedOut):
        sensor.flush_outbox(timeout=0.5)
    archive = join(ann, store=tmp_path / "archive")
    sensor.flush_outbox(timeout=PATIENCE)
    assert archive.store_usage().streams == 1


def test_a_node_with_an_outbox_is_no_archive(join, ann, tmp_path):
    sensor = join(ann, name="sensor", outbox=tmp_path)
    inbox = sensor.channel("c").subscribe()
    assert not ann.member("sensor", timeout=PATIENCE).archive
    ann.channel("c").publish("not stored")
    assert texts(inbox, 1) == ["not stored"]
    assert sensor.store_usage().streams == 0


def test_an_outbox_cannot_be_combined_with_a_store(join, tmp_path):
    with pytest.raises(ValueError, match="only one of store and outbox"):
        join(store=tmp_path / "store", outbox=tmp_path / "outbox")
    assert not list(tmp_path.iterdir())


def test_a_full_outbox_rejects_messages_while_offline(join, tmp_path):
    mesh = join(store=Store(tmp_path, outbox_only=True, outbox_bytes=1000))
    with pytest.raises(PublishError, match="outbox"):
        mesh.channel("c").publish(bytes(2000))


def test_leaving_reports_only_messages_that_the_outbox_lacks(join, tmp_path):
    # A transient neighbor receives messages without committing them.
    neighbor = join(role="transient")
    store = Store(tmp_path, outbox_only=True, outbox_bytes=1000)
    with join(neighbor, store=store) as mesh:
        mesh.wait_members(timeout=PATIENCE)
        mesh.channel("c").publish("fits")
    mesh = join(neighbor, store=Store(tmp_path / "other", outbox_only=True, outbox_bytes=1000))
    mesh.wait_members(timeout=PATIENCE)
    mesh.channel("c").publish(bytes(2000))
    with pytest.raises(LeaveError):
        mesh.leave()


def test_many_events_do_not_make_leaving_distrust_the_outbox(join, tmp_path):
    mesh = join(store=Store(tmp_path, outbox_only=True), config={"subscription_items": 16})
    events, neighbor = mesh.events(), join(mesh, role="transient")
    next_event(events, "member_up")
    for number in range(6):
        with join(mesh, role="transient", name=str(number)):
            next_event(events, "member_up", name=str(number))
    assert neighbor.online
    mesh.channel("c").publish("safe")
    eventually(lambda: mesh.store_usage().outbox_messages == 1)
    mesh.leave()


def test_a_store_in_use_is_refused(join, tmp_path):
    join(store=tmp_path)
    with pytest.raises(JoinError, match="in use"):
        join(store=str(tmp_path))
