"""Credentials, resolvers and the other options of `join`."""

import logging
import os
import re
import socket
import struct
from datetime import timedelta

import pytest
from support import PASSWORD, PATIENCE, eventually, next_event, output, texts

import peerchannel
from peerchannel import Certificate, JoinError, Keep, Store, TicketError, WebSocket


def assert_connected(one, other):
    inbox = other.channel("probe").subscribe()
    one.channel("probe").publish("hello")
    assert texts(inbox, 1) == ["hello"]


@pytest.mark.parametrize(
    "content",
    [
        f"{PASSWORD}\n".encode(),
        f"\ufeff{PASSWORD}\r\n\r\n".encode(),
        f"{PASSWORD}\r\n".encode("utf-16"),
    ],
    ids=["plain", "notepad", "powershell"],
)
def test_a_password_file_equals_the_password(join, tmp_path, content):
    (file := tmp_path / "password").write_bytes(content)
    ann = join(password=PASSWORD)
    assert_connected(join(ann, password_file=file), ann)


@pytest.mark.skipif(os.name != "posix", reason="the cache needs Unix")
def test_only_the_key_of_a_password_file_is_cached(join, tmp_path):
    (file := tmp_path / "password").write_text(PASSWORD)
    cache = tmp_path / "cache"
    ann = join(password=PASSWORD)
    join(ann, password=PASSWORD, cache=cache, role="transient")
    assert not cache.exists()
    join(ann, password_file=file, cache=cache)
    assert not cache.exists()
    assert_connected(join(ann, password_file=file, cache=cache, role="transient"), ann)
    [entry] = cache.iterdir()
    inode = entry.stat().st_ino
    assert join(ann, password_file=file, cache=cache, role="transient").wait_members()
    assert entry.stat().st_ino == inode


@pytest.mark.parametrize(
    ("option", "content", "cause"),
    [
        ("password_file", b"", "is empty"),
        ("password_file", b"one\ntwo\n", "more than one line"),
        ("password_file", None, "cannot read it"),
        ("ticket_file", b"hello", "ticket file"),
    ],
)
def test_an_unusable_file_is_named(join, tmp_path, option, content, cause):
    file = tmp_path / "secret"
    if content is not None:
        file.write_bytes(content)
    with pytest.raises(JoinError, match=cause) as raised:
        join(**{option: file})
    assert str(file) in str(raised.value)


def test_a_wrong_password_is_logged_and_reported_as_an_event(join, caplog):
    ann = join(password=PASSWORD)
    eve = join(ann, password=PASSWORD + " wrong")
    event = next_event(eve.events(), "refused")
    assert "password" in event.details["reason"]
    assert not eve.online
    eventually(lambda: ("peerchannel", logging.WARNING, str(event)) in caplog.record_tuples)


def test_a_ticket_locates_the_mesh(join, ann, tmp_path):
    ticket = ann.invite(lifetime=timedelta(hours=1))
    (file := tmp_path / "ticket").write_text(f'"{ticket}"\r\n', encoding="utf-16")
    for options in [{"mesh": ticket}, {"ticket": ticket}, {"ticket_file": file}]:
        guest = join(**{"mesh": None, "open": True, **options})
        assert guest.mesh_name == "test"
        assert_connected(guest, ann)


def test_a_ticket_admits_until_it_is_revoked(join):
    ann = join(password=PASSWORD)
    ticket = ann.admit_by_ticket(lifetime=3600, uses=2)
    assert_connected(join(ticket=ticket), ann)
    ann.revoke_ticket(ticket)
    assert "ticket" in str(next_event(join(ticket=ticket).events(), "refused"))


def test_an_open_mesh_has_no_tickets_that_admit(ann):
    with pytest.raises(TicketError, match="password"):
        ann.admit_by_ticket(lifetime=60)


def test_certificates_give_members_their_names(join, command, tmp_path):
    output(command("cert", "ca", "ca"))

    def files(name):
        output(command("cert", "issue", "ca", name))
        ca = tmp_path / "ca"
        return Certificate(
            ca / "ca.pem", ca / f"{name}.pem", ca / f"{name}.key", crl=ca / "crl.pem"
        )

    ann, bob = files("ann"), files("bob")
    first = join(certificate=ann)
    inbox = first.channel("chat").subscribe()
    join(first, certificate=bob).channel("chat").publish("hello")
    assert str(inbox.receive(timeout=PATIENCE)) == "bob: hello"
    output(command("cert", "revoke", "ca", "bob"))
    assert next_event(first.events(), "member_down").details == {"reason": "expelled"}


def test_members_meet_through_a_directory_service(join, command):
    directory = command("resolver", "serve", "--listen", "127.0.0.1:0")
    uri = next(m[0] for line in directory.stdout if (m := re.search(r"service:\S+", line)))
    ann = join(resolver=uri)
    eventually(lambda: ann.status().resolvers[0].found is not None)
    assert_connected(join(resolver=[uri]), ann)


def test_members_meet_through_dns(join, ann, pool):
    def serve(server):
        # Answers A queries with 127.0.0.1, and others with no records, until it gets no query.
        while (received := server.recvfrom(512))[0]:
            query, client = received
            question = query[12 : query.index(0, 12) + 5]
            is_a = question[-4:-2] == b"\0\1"
            record = struct.pack("!HHHIH4B", 0xC00C, 1, 1, 60, 4, 127, 0, 0, 1) if is_a else b""
            header = query[:2] + struct.pack("!5H", 0x8580, 1, is_a, 0, 0)
            server.sendto(header + question + record, client)

    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        serving = pool.submit(serve, server)
        try:
            port, dns_port = ann.local_address.split(":")[1], server.getsockname()[1]
            assert_connected(join(resolver=f"dns:seed.mesh.test:{port}@127.0.0.1:{dns_port}"), ann)
        finally:
            server.sendto(b"", server.getsockname())
            serving.result()


def test_the_dht_resolver_asks_its_bootstrap_node(join):
    with socket.socket(type=socket.SOCK_DGRAM) as node:
        node.bind(("127.0.0.1", 0))
        node.settimeout(PATIENCE)
        join(password=PASSWORD, resolver=f"dht:127.0.0.1:{node.getsockname()[1]}")
        assert b"1:y1:q" in node.recv(2048)  # a KRPC query


def test_an_identity_file_keeps_the_node_id_and_is_locked(join, tmp_path):
    first = join(identity=tmp_path / "key")
    with pytest.raises(JoinError, match="key"):
        join(identity=tmp_path / "key")
    first.leave()
    again = join(identity=tmp_path / "key", listen=first.local_address)
    assert (again.node_id, again.local_address) == (first.node_id, first.local_address)


def test_advertised_addresses_are_in_the_status(join):
    assert join(advertise="127.0.0.1:4000").status().advertised == ["127.0.0.1:4000"]


def test_a_low_power_member_exchanges_messages(join):
    ann = join()
    inbox = ann.channel("c").subscribe()
    bob = join(ann, config={"low_power": True})
    bob.wait_members()
    bob.channel("c").publish("hello")
    assert texts(inbox, 1) == ["hello"]


@pytest.mark.parametrize("key", peerchannel.Config.__annotations__)
def test_every_config_key_is_known_and_checked(join, key):
    with pytest.raises(TypeError, match=f"^{key}: "):
        join(config={key: "much"})


@pytest.mark.parametrize(
    ("options", "error", "message"),
    [
        ({"open": False}, JoinError, "needs a credential: password="),
        ({"open": True, "password": PASSWORD}, JoinError, "open=True cannot"),
        ({"password": "secret"}, JoinError, "too weak.*allow_weak_password=True"),
        ({"password": ""}, JoinError, "empty.*open=True"),
        ({"password": PASSWORD, "password_file": "f"}, ValueError, "only one of"),
        ({"password": b"bytes"}, TypeError, "^password: "),
        ({"mesh": None}, ValueError, "mesh name or a ticket"),
        ({"mesh": None, "ticket": "nonsense"}, JoinError, "ticket"),
        ({"resolver": "carrier-pigeon"}, JoinError, "carrier-pigeon"),
        ({"listen": "4000"}, ValueError, "^listen: expected an IP address and port"),
        ({"listen": ("127.0.0.1", 0)}, TypeError, "^listen: expected an IP address and port"),
        ({"role": "boss"}, ValueError, "^role: "),
        ({"leave_timeout": -1}, ValueError, "^leave_timeout: "),
        ({"certificate": "ann.pem"}, TypeError, "peerchannel.Certificate"),
        ({"certificate": Certificate("no-ca.pem", "no.pem")}, JoinError, "no-ca.pem"),
        ({"websocket": "4000"}, ValueError, "expected an IP address and port"),
        ({"websocket": WebSocket("127.0.0.1:0", key="key.pem")}, ValueError, "key needs cert"),
        ({"websocket": WebSocket("127.0.0.1:0", cert="no.pem")}, JoinError, "no.pem"),
        ({"websocket": WebSocket("127.0.0.1:0", trusted_proxy="nginx")}, ValueError, "nginx"),
        ({"store": 5}, TypeError, "^path: "),
        ({"store": Store("unused", keep=Keep("a/#/b"))}, ValueError, "#"),
        ({"config": {"max_mesage": 1}}, ValueError, "max_mesage"),
        ({"config": {"max_message": -1}}, ValueError, "^max_message: -1 is out of range"),
        ({"config": {"neighbors_low": 40}}, JoinError, "low 40"),
    ],
)
def test_a_bad_option_is_explained(join, options, error, message):
    with pytest.raises(error, match=message):
        join(**options)


def test_addresses_have_the_grammar_of_the_command(join):
    first = join(listen="localhost:0")
    host, port = first.local_address.rsplit(":", 1)
    assert host == "127.0.0.1"
    second = join(resolver=f"localhost:{port}")
    assert second.member(first.node_id, timeout=PATIENCE).node_id == first.node_id


@pytest.mark.parametrize(
    "listener", ["127.0.0.1:0", WebSocket("127.0.0.1:0", trusted_proxy="127.0.0.0/8")]
)
def test_a_websocket_url_is_a_resolver(join, listener):
    ann = join(websocket=listener)
    [url] = [member.websocket_url for member in ann.members() if member.own]
    assert url.startswith("ws://127.0.0.1:")
    bob = join(resolver=url, config={"intermittent": True})
    assert_connected(bob, ann)
    assert ann.member(bob.node_id, timeout=PATIENCE).intermittent
