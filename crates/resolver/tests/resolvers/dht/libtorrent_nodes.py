"""Run a private libtorrent DHT on loopback until standard input closes.

Prints the addresses of the nodes on one line. Each input line then lists the indexes
of the nodes that must not answer, and is acknowledged with "ok". A silent node keeps
its items.
"""

import importlib
import socket
import sys
import time
from typing import Any

# The bindings have no type stubs.
lt: Any = importlib.import_module("libtorrent")

NODES = 16
HOST = "127.0.0.1"
START_TIMEOUT_S = 30
SETTINGS = {
    "listen_interfaces": f"{HOST}:0",
    "enable_dht": True,
    # Nothing may leave the machine.
    "dht_bootstrap_nodes": "",
    "enable_lsd": False,
    "enable_upnp": False,
    "enable_natpmp": False,
    # All nodes and clients share one IP address.
    "dht_restrict_routing_ips": False,
    "dht_restrict_search_ips": False,
    "dht_ignore_dark_internet": False,
    "dht_prefer_verified_node_ids": False,
    "dht_block_ratelimit": 1_000_000,
    "dht_upload_rate_limit": 100_000_000,
    "alert_mask": lt.alert.category_t.status_notification,
}


def udp_port(session: Any) -> int:
    """Wait for the UDP port of a new session, which may differ from its TCP port."""
    while session.wait_for_alert(START_TIMEOUT_S * 1000):
        for alert in session.pop_alerts():
            if (
                isinstance(alert, lt.listen_succeeded_alert)
                and alert.socket_type == lt.socket_type_t.utp
            ):
                return int(alert.port)
    sys.exit("libtorrent opened no UDP port")


def has_neighbors(port: int) -> bool:
    """Tell whether a node refers clients to other nodes."""
    arguments = {"id": b"i" * 20, "target": b"t" * 20}
    query = {"t": "aa", "y": "q", "q": "find_node", "ro": 1, "a": arguments}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.bind((HOST, 0))
        client.settimeout(0.5)
        client.sendto(lt.bencode(query), (HOST, port))
        try:
            return bool(lt.bdecode(client.recv(2048))[b"r"].get(b"nodes"))
        except TimeoutError:
            return False


def main() -> None:
    """Start the nodes, introduce them to each other, and follow the commands."""
    sessions = [lt.session(SETTINGS) for _ in range(NODES)]
    ports = [udp_port(session) for session in sessions]
    deadline = time.monotonic() + START_TIMEOUT_S
    while not all(has_neighbors(port) for port in ports):
        if time.monotonic() > deadline:
            sys.exit("the nodes did not find each other")
        for session, own in zip(sessions, ports, strict=True):
            for port in set(ports) - {own}:
                session.add_dht_node((HOST, port))
        time.sleep(0.2)
    print(*(f"{HOST}:{port}" for port in ports), flush=True)

    for line in sys.stdin:
        silent = {int(index) for index in line.split()}
        for index, session in enumerate(sessions):
            # A read-only node ignores queries (BEP 43).
            session.apply_settings({"dht_read_only": index in silent})
            # Returns after the session's thread has applied the change.
            session.get_settings()
        print("ok", flush=True)


if __name__ == "__main__":
    main()
