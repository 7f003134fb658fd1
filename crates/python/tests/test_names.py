"""Members addressed by name."""

import pytest
from support import PATIENCE, next_event, take

from peerchannel import Closed, MemberError


def test_a_name_works_in_place_of_a_node_id(join, ann):
    inbox = ann.directs()
    with ann.channel("who").serve(lambda request: "ann"):
        # Neither node has waited for the member list.
        assert join(ann).channel("who").request(to="ann", timeout=PATIENCE).sender == ann.node_id
    bob = join(ann)
    assert bob.member("ann", timeout=PATIENCE).node_id == ann.node_id
    assert bob.member(ann.node_id).name == "ann"
    bob.send_direct("psst", to="ann")
    assert take(inbox, 1)[0].text == "psst"


def test_a_lookup_waits_for_a_member_that_joins_later(join, ann, bob, pool):
    finding = pool.submit(ann.member, "zoe\u0301", timeout=PATIENCE)
    zoe = join(ann, name="zo\u00e9")
    assert finding.result(PATIENCE).node_id == zoe.node_id


@pytest.mark.parametrize("name", ["bobby", "ann"])
def test_an_unknown_or_own_name_is_an_error(ann, bob, name):
    for call in [
        lambda: ann.member(name, timeout=0.05),
        lambda: ann.channel("c").request(to=name, timeout=0.05),
        lambda: ann.files().send(__file__, to=name, timeout=0.05),
    ]:
        with pytest.raises(MemberError, match=rf'"{name}".* no other member .* 0\.05 s'):
            call()


def test_an_ambiguous_name_is_an_error_until_one_leaves(join, ann, bob):
    events, other = ann.events(), join(ann, name="bob")
    next_event(events, "member_up", node_id=other.node_id)
    with pytest.raises(MemberError, match='2 members are called "bob"') as raised:
        ann.send_direct("psst", to="bob")
    assert bob.node_id in str(raised.value)
    assert other.node_id in str(raised.value)
    other.leave()
    next_event(events, "member_down")
    assert ann.member("bob").node_id == bob.node_id


def test_an_empty_name_does_not_match_a_nameless_member(ann):
    with pytest.raises(ValueError, match="empty"):
        ann.send_direct("psst", to="")


def test_leaving_ends_a_lookup(ann, pool):
    finding = pool.submit(ann.member, "bob", timeout=PATIENCE)
    ann.leave()
    assert isinstance(finding.exception(PATIENCE), Closed)
