"""The actor of the table's Python column. actors.py describes its arguments and its orders."""

import asyncio
import json
import sys
from datetime import UTC, datetime

import peerchannel


async def obey(mesh: peerchannel.Mesh, words: list[str]) -> str:
    channel = mesh.channel("c")
    match words:
        case ["online"]:
            await mesh.wait_members()
        case ["publish", count, size, kind]:
            calls = []
            for number in range(int(count)):
                key = "k" if kind == "keyed" and number % 2 else None
                calls.append(channel.publish(str(number).ljust(int(size)), key=key))
            published = asyncio.gather(*calls)
            await asyncio.sleep(0)
            print("started", flush=True)
            await published
        case ["schedule", due]:
            await channel.publish("later", due=as_time(due))
        case ["find", name, timeout]:
            return (await mesh.member(name, timeout=int(timeout) / 1000)).node_id
        case ["read", start, amount, cursor]:
            with channel.subscribe(
                last=int(amount) if start == "last" else None,
                since=as_time(amount) if start == "time" else None,
                latest=start == "latest",
                cursor=None if cursor == "-" else cursor,
                until_caught_up=True,
            ) as history:
                texts = [message.text async for message in history.messages()]
                return " ".join([*texts, str(history.cursor)])
        case ["consume"]:
            texts = []
            worker = mesh.consume("g", channel="c", until_caught_up=True, require_archive=True)
            async with worker:
                async for job in worker:
                    texts.append(job.text)
                    await job.ack()
            return " ".join(["ok", *texts])
        case ["leave"]:
            await mesh.leave()
        case ["exit"]:
            sys.exit()
    return "ok"


def as_time(millis: str) -> datetime:
    return datetime.fromtimestamp(int(millis) / 1000, UTC)


async def main(resolver: str, leave_ms: str, *setting: str) -> None:
    config = {setting[0]: json.loads(setting[1])} if setting else {}
    mesh = await peerchannel.join(
        "table", open=True, resolver=resolver, leave_timeout=int(leave_ms) / 1000, config=config
    )
    for line in sys.stdin:
        try:
            answer = await obey(mesh, line.split())
        except peerchannel.LeaveError as error:
            answer = f"lost {error.uncommitted}"
        except peerchannel.Error as error:
            answer = f"error {error.code}"
        print(answer, flush=True)


asyncio.run(main(*sys.argv[1:]))
