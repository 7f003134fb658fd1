"""Members, events, direct messages and requests."""

import pickle

import pytest
from support import PATIENCE, local, next_event, take

from peerchannel import Closed, DirectError, RequestError, RequestTimedOut, TimedOut, blocking


def serve(requests, answer):
    for request in requests:
        request.reply(answer(request))


def test_events_follow_a_member_from_join_to_leave(ann, bob):
    events = ann.events()
    assert next_event(events, "member_up").node_id == bob.node_id
    bob.set_metadata("away")
    assert next_event(events, "member_changed", name="bob").details["metadata"] == b"away"
    members = {m.name: (m.own, m.status, m.metadata) for m in ann.members()}
    assert members == {"ann": (True, "alive", b""), "bob": (False, "alive", b"away")}
    bob.leave()
    down = next_event(events, "member_down")
    assert down in {down}
    assert (str(down), down.details) == ("bob left", {"reason": "left"})
    ann.leave()
    assert list(events)[-1].kind == "left"


def test_the_status_lists_links(ann, bob):
    status = bob.status()
    assert (status.online, status.members) == (True, 2)
    assert [(n.node_id, n.path) for n in status.neighbors] == [(ann.node_id, "direct")]
    assert repr(bob) == "<Mesh 'test' as 'bob', online>"


def test_waiting_for_others_times_out(ann):
    for wait in [ann.wait_online, ann.wait_members]:
        with pytest.raises(TimedOut, match=r"found within 0\.01 s"):
            wait(timeout=0.01)


def test_a_direct_message_reaches_one_member(ann, bob):
    inbox = bob.directs()
    ann.send_direct("psst", to=next(member for member in ann.members() if not member.own))
    assert [(d.sender, d.sender_name, d.text) for d in take(inbox, 1)] == [
        (ann.node_id, "ann", "psst")
    ]
    bob.leave()
    next_event(ann.events(), "member_down")
    with pytest.raises(DirectError, match="left"):
        ann.send_direct("psst", to=bob.node_id)


def test_a_request_works_right_after_joining(join, ann, pool):
    pool.submit(serve, ann.channel("shout").requests(), lambda r: f"{r.sender} {r.text.upper()}")
    for to in [None, ann.node_id]:
        client = join(ann)
        reply = client.channel("shout").request("hi", to=to, timeout=PATIENCE)
        assert (reply.sender, reply.text) == (ann.node_id, f"{client.node_id} HI")


def test_request_all_lists_replies_and_failures(join, ann, bob, pool):
    pool.submit(serve, ann.channel("c").requests(), lambda request: "here")
    channel = join(ann).channel("c")
    result = channel.request_all(timeout=PATIENCE)
    assert [(reply.sender, reply.payload) for reply in result.replies] == [(ann.node_id, b"here")]
    assert {node: error.reason for node, error in result.failures.items()} == {
        bob.node_id: "not_served"
    }
    with pytest.raises(RequestError) as raised:
        channel.request_all(quorum=2, timeout=PATIENCE)
    assert raised.value.reason == "no_quorum"


def test_a_failed_request_says_why(ann, bob, pool):
    requests = ann.channel("c").requests()

    def ask():
        return pool.submit(bob.channel("c").request, "hi", timeout=PATIENCE)

    asking = ask()
    (request,) = take(requests, 1)
    assert repr(request) == "<Request from 'bob', 2 bytes>"
    request.fail("out of tea")
    error = pickle.loads(pickle.dumps(asking.exception(PATIENCE)))
    assert (type(error), error.reason, error.may_have_arrived) == (RequestError, "failed", True)
    assert "out of tea" in str(error)
    with pytest.raises(Closed, match="already answered"):
        request.reply("again")

    asking = ask()
    take(requests, 1)
    assert asking.exception(PATIENCE).reason == "unanswered"

    asking = ask()
    (request,) = take(requests, 1)
    with pytest.raises(ValueError, match="the limit is 1048576"):
        request.reply(bytes(2 << 20))
    assert request.fail("too much tea")
    assert "too much tea" in str(asking.exception(PATIENCE))


def test_a_request_may_have_no_timeout(ann, bob, pool):
    pool.submit(serve, ann.channel("c").requests(), lambda request: "here")
    channel = bob.channel("c")
    assert channel.request(timeout=None).text == "here"
    assert channel.request(to=ann.node_id, timeout=None).text == "here"
    assert [reply.text for reply in channel.request_all(timeout=None).replies] == ["here"]


def test_a_reply_does_not_wait_for_a_dead_requester(ann, script):
    requests = ann.channel("c").requests()
    source = 'blocking.join(**local(sys.argv[1])).channel("c").request(timeout=PATIENCE)'
    requester = script(source, ann.local_address)
    (request,) = take(requests, 1)
    requester.kill()
    requester.wait()
    # Waiting for the outcome would end in a failure.
    assert request.reply("unheard") is True


@pytest.mark.parametrize(("leave_timeout", "size"), [(0, 100), (PATIENCE, 1 << 20)])
def test_a_reply_just_before_leaving_arrives(ann, pool, leave_timeout, size):
    with blocking.join(**local(ann, leave_timeout=leave_timeout)) as server:
        requests = server.channel("c").requests()
        next_event(ann.events(), "member_up")
        asking = pool.submit(ann.channel("c").request, timeout=PATIENCE)
        take(requests, 1)[0].reply(bytes(size))
    assert asking.result(PATIENCE).payload == bytes(size)


def test_an_unanswered_request_times_out(ann, bob):
    with ann.channel("c").requests(), pytest.raises(RequestTimedOut, match=r"0\.2 s") as raised:
        bob.channel("c").request(timeout=0.2)
    assert isinstance(raised.value, TimeoutError)
    assert not raised.value.may_have_arrived


def test_replying_to_a_requester_that_left_is_no_error(ann, bob, pool):
    requests = ann.channel("c").requests()
    pool.submit(bob.channel("c").request, timeout=PATIENCE)
    (request,) = take(requests, 1)
    bob.leave()
    next_event(ann.events(), "member_down")
    assert request.reply("late") is False


def test_a_request_without_members_is_safe_to_repeat(ann):
    with pytest.raises(RequestError, match="no other member") as raised:
        ann.channel("c").request(timeout=0.01)
    assert (raised.value.reason, raised.value.may_have_arrived) == ("nobody", False)
