"""One side of a benchmark run: python peers.py SYSTEM subscribe|publish MESSAGES ADDRESS.

The subscriber prints its address when it is ready, and the time at which it has checked the last
message. The publisher prints the time of its first message, and stays until it is killed.
Both read `time.monotonic`, which is one clock for all processes.
"""

import asyncio
import json
import os
import sys
import threading
import time
from collections.abc import Iterator
from itertools import cycle, islice
from typing import Any, cast

SIZE = 256

# A prime, so that no lost batch goes unnoticed in the cycle.
PAYLOADS = [number.to_bytes(SIZE) for number in range(4099)]

JOIN: dict[str, Any] = {
    "password": "violet anchor tundra pickle orbit lamp",
    "listen": "127.0.0.1:0",
}


def outgoing(count: int) -> Iterator[bytes]:
    print(time.monotonic(), flush=True)
    return islice(cycle(PAYLOADS), count)


class Counter:
    """The same work for every subscriber: each payload must be the next one that was sent."""

    def __init__(self, count: int, address: str) -> None:
        self._left = count
        self._expected = cycle(PAYLOADS)
        print(address, flush=True)

    def add(self, payload: bytes) -> None:
        if payload != next(self._expected):
            print("a message was lost or reordered", flush=True)
            os._exit(1)  # An exception would end only a callback.
        self._left -= 1
        if not self._left:
            print(time.monotonic(), flush=True)


def ours_blocking(role: str, count: int, address: str, *, signed: bool) -> None:
    from peerchannel import Config, Message
    from peerchannel.blocking import join

    config = Config(origin_auth=signed)
    if role == "subscribe":
        mesh = join("bench", resolver="none", config=config, **JOIN)
        inbox = mesh.channel("bench").subscribe(lossless=True)
        counter = Counter(count, mesh.local_address)
        for item in inbox:
            counter.add(item.payload if isinstance(item, Message) else b"")
    else:
        mesh = join("bench", resolver=f"static:{address}", config=config, **JOIN)
        mesh.wait_members()
        channel = mesh.channel("bench")
        for payload in outgoing(count):
            channel.publish(payload)
        threading.Event().wait()


async def ours_asyncio(role: str, count: int, address: str) -> None:
    from peerchannel import Message, join

    if role == "subscribe":
        mesh = await join("bench", resolver="none", **JOIN)
        inbox = mesh.channel("bench").subscribe(lossless=True)
        counter = Counter(count, mesh.local_address)
        async for item in inbox:
            counter.add(item.payload if isinstance(item, Message) else b"")
    else:
        mesh = await join("bench", resolver=f"static:{address}", **JOIN)
        await mesh.wait_members()
        channel = mesh.channel("bench")
        for payload in outgoing(count):
            await channel.publish(payload)
        await asyncio.Event().wait()


def zenoh_quic(role: str, count: int, address: str, *, callback: bool) -> None:
    import zenoh

    endpoints = [f"quic/{address}"]
    settings = {
        "scouting": {"multicast": {"enabled": False}, "gossip": {"enabled": False}},
        "listen": {"endpoints": endpoints if role == "subscribe" else []},
        "connect": {"endpoints": endpoints if role == "publish" else []},
        "transport": {
            "link": {
                "tls": {
                    "root_ca_certificate": "cert.pem",
                    "listen_certificate": "cert.pem",
                    "listen_private_key": "key.pem",
                }
            }
        },
    }
    session = zenoh.open(zenoh.Config.from_json5(json.dumps(settings)))
    if role == "publish":
        blocking = zenoh.CongestionControl.BLOCK
        publisher = session.declare_publisher("bench", congestion_control=blocking)
        while not cast(Any, publisher.matching_status).matching:  # Its stub says `bool`.
            time.sleep(0.01)
        for payload in outgoing(count):
            publisher.put(payload)
    elif callback:
        counter = Counter(count, address)
        session.declare_subscriber("bench", lambda sample: counter.add(sample.payload.to_bytes()))
    else:
        counter = Counter(count, address)
        subscriber = session.declare_subscriber("bench", zenoh.handlers.FifoChannel(65_536))
        for sample in subscriber:
            counter.add(sample.payload.to_bytes())
    threading.Event().wait()


async def nats_core(role: str, count: int, address: str) -> None:
    import nats

    client = await nats.connect(f"nats://{address}")
    if role == "subscribe":

        async def receive(message: Any) -> None:
            counter.add(message.data)

        # NATS has no backpressure, so the queue must hold everything.
        await client.subscribe(
            "bench", cb=receive, pending_msgs_limit=2 * count, pending_bytes_limit=2 * count * SIZE
        )
        await client.flush()
        counter = Counter(count, address)
    else:
        for payload in outgoing(count):
            await client.publish("bench", payload)
        await client.flush(timeout=60)
    await asyncio.Event().wait()


def main(system: str, role: str, count: int, address: str) -> None:
    match system:
        case "ours-asyncio":
            asyncio.run(ours_asyncio(role, count, address))
        case "ours-blocking" | "ours-blocking-unsigned":
            ours_blocking(role, count, address, signed=system == "ours-blocking")
        case "zenoh-callback" | "zenoh-iterator":
            zenoh_quic(role, count, address, callback=system == "zenoh-callback")
        case "nats":
            asyncio.run(nats_core(role, count, address))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]), sys.argv[4])
