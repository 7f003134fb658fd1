"""Channel names, patterns and rules in the syntax of other tools."""

from support import PATIENCE, eventually

from peerchannel import Keep, Store, StoreFolder


def test_a_selection_in_another_syntax_is_logged_once_with_the_right_spelling(ann, caplog):
    for _ in range(2):
        ann.channel("s/#").subscribe()
    ann.subscribe("t/*/x")
    eventually(lambda: 'write the pattern "t/+/x"' in caplog.text)
    assert caplog.text.count('"s/#" is one channel with exactly that name') == 1


def test_a_star_rule_archives_every_channel_and_a_star_export_warns(join, tmp_path, caplog):
    archive = join(store=Store(tmp_path / "store", keep=Keep("*")))
    writer = join(archive)
    writer.channel("s/a").publish("1").stored(1, timeout=PATIENCE)
    archive.leave()
    messages = []
    StoreFolder(tmp_path / "store").export(messages.append, pattern="s/*")
    assert messages == []
    assert '"s/#" for any number of levels' in caplog.text


def test_channels_are_listed_with_their_counts(ann, bob):
    for name in ["s/a", "s/a", "other"]:
        ann.channel(name).publish("1").committed(timeout=PATIENCE)
    listed = bob.list_channels("s/#")
    assert [(it.name, it.messages, it.archived) for it in listed.channels] == [("s/a", 2, 0)]
    assert listed.complete
