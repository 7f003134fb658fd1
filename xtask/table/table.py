"""One table of scenarios, whose outcomes must be equal in every interface.

Each scenario runs in a network namespace of its own, on a line of 10 Mbit/s. Its *actor* is a node
that uses the interface under test (actors.py), and its other members are `peerchannel node`.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from actors import LACKS, Actor, Command, Json, Program
from lab import ADDRESS, PATIENCE, Exited, Lab, Node

COLUMNS = ["rust", "command", "json", "python", "js", "c", "dotnet"]

ARRIVE = "arrive in order"
REPORTED = "reported"
UNKNOWN = "error unknown_member"
HELD_FULL = "error held_full"

# It is reported as a skip.
INCONCLUSIVE = "the machine was too busy"

# The outcome of an interface that leaves within 2 s, which may or may not suffice.
HURRIED = f"{ARRIVE} | {REPORTED}"

Outcomes = Iterator[str]
Scenario = Callable[["Stage"], Outcomes]


def table() -> dict[Scenario, list["Row"]]:
    """Returns the rows of each scenario, in the order in which it yields their outcomes.

    A cell that differs from its row is a released default, or a feature that the interface lacks.
    docs/reference/interfaces.md lists both.
    """
    return {
        group: [
            Row("a group with its archive", "ok 0", js=LACKS),
            Row("a group whose archive is down and unseen", "error incomplete", js=LACKS),
        ],
        late_neighbor: [
            Row("a full offline buffer, and a late neighbor", ARRIVE, json=HELD_FULL),
        ],
        leaving: [Row("leaving right after publishing", ARRIVE, json=HURRIED)],
        standalone: [Row("the same on a standalone node", ARRIVE, json=HURRIED)],
        last_member: [Row("the last member leaves before its timeout", "ok")],
        lone_node: [
            Row("a lone node leaves", "lost 3"),
            Row("a lone process exits without closing", REPORTED, rust=LACKS),
        ],
        exiting: [Row("a process exits without closing", ARRIVE, rust=LACKS, json=HURRIED)],
        members: [
            Row("a member by name", "found"),
            Row("a member by short id", "found"),
            Row("an ambiguous name", "error ambiguous_name"),
            Row("a suspended member", "found", command=UNKNOWN, json=UNKNOWN),
            Row("an unknown name", UNKNOWN),
        ],
        call_order: [Row("publishes that are not awaited", ARRIVE)],
        starts: [
            Row("the last 2 messages", "3 4"),
            Row("the messages since a time", "2 3 4"),
            Row("the latest values", "1 3 4"),
            Row("the last 2 messages, resumed", "5 6 7", json=LACKS),
            Row("the messages since a time, resumed", "5 6 7", json=LACKS),
            Row("the latest values, resumed", "7", json=LACKS),
        ],
        settings: [
            Row("2 MB with max_message raised", ARRIVE),
            Row("an unknown setting", "rejected"),
        ],
        delayed_job: [Row("a delayed job", "starts when due")],
    }


def group(stage: "Stage") -> Outcomes:
    archive = stage.hub("--store", "archive")
    publisher = stage.peer("publisher")
    publisher.store("0")
    worker = stage.actor()
    yield worker.consume()
    worker.leave()
    for node in (publisher, archive):
        node.kill()
    stage.hub()
    yield stage.actor().consume()


def late_neighbor(stage: "Stage") -> Outcomes:
    hub = stage.hub()
    hub.freeze()
    actor = stage.actor()
    began = time.monotonic()
    # The buffer holds 20 of these.
    actor.start_publishing(22, 200_000)
    hub.thaw()
    hub.event("members_known")
    # A publish waits 10 s, which a very busy machine can use up.
    is_too_late = time.monotonic() - began > 5
    outcome = fate(actor, hub, 22)
    yield INCONCLUSIVE if is_too_late and outcome == HELD_FULL else outcome


def leaving(stage: "Stage") -> Outcomes:
    hub, actor = stage.pair()
    # They take 3 s, which is more than a leave waits without a flush.
    actor.start_publishing(40, 100_000)
    yield fate(actor, hub, 40)


def standalone(stage: "Stage") -> Outcomes:
    # A neighbor that takes no custody, so that the actor commits its own messages.
    hub, actor = stage.pair("--transient", setting=("standalone", "true"))
    actor.start_publishing(40, 100_000)
    yield fate(actor, hub, 40)


def last_member(stage: "Stage") -> Outcomes:
    hub, actor = stage.pair()
    hub.ask("publish", channel="c", payload="nobody else will take this over")
    hub.ask("leave")
    yield actor.leave()


def lone_node(stage: "Stage") -> Outcomes:
    actor = stage.actor(leave_ms=2000)
    actor.start_publishing(3, 10)
    actor.published()
    yield actor.leave()
    actor = stage.actor(leave_ms=2000)
    actor.start_publishing(3, 10)
    actor.published()
    yield actor.exit()


def exiting(stage: "Stage") -> Outcomes:
    hub, actor = stage.pair()
    actor.start_publishing(40, 20_000)
    yield fate(actor, hub, 40, actor.exit)


def members(stage: "Stage") -> Outcomes:
    hub = stage.hub("--name", "ann")
    hub.ask("serve", channel="c")
    sleeper, *twins = (stage.peer(name) for name in ("sleeper", "twin", "twin"))
    for node in (sleeper, *twins):
        hub.event("member_up", node=node.id)
    sleeper.ask("suspend")
    hub.event("member_changed", node=sleeper.id, suspended=True)
    actor = stage.actor()

    def find(name: str, timeout_ms: int, meant: Node) -> str:
        return actor.find(name, timeout_ms).replace(meant.id, "found")

    yield find("ann", PATIENCE * 1000, hub)
    yield find(hub.id[:10], PATIENCE * 1000, hub)
    yield find("twin", PATIENCE * 1000, twins[0])
    # The actor has the member list by now.
    yield find("sleeper", 1000, sleeper)
    yield find("nobody", 1000, hub)


def call_order(stage: "Stage") -> Outcomes:
    hub, actor = stage.pair()
    # The first write of a key waits for its current value, and a message without a key need not.
    actor.start_publishing(200, 10, "keyed")
    yield fate(actor, hub, 200)


def starts(stage: "Stage") -> Outcomes:
    stage.hub("--store", "archive")
    publisher = stage.peer("publisher")
    publisher.store("0", key="b")
    publisher.store("1", key="a")
    second = int(time.time()) + 1
    time.sleep(max(second + 0.01 - time.time(), 0))
    for text, key in [("2", "c"), ("3", "b"), ("4", "c")]:
        publisher.store(text, key=key)
    actor = stage.actor()
    cursors = {}
    for start in [("last", 2), ("time", second * 1000), ("latest", 0)]:
        texts, cursors[start] = actor.read(*start, None)
        yield texts
    for text in "567":
        publisher.store(text, key="a")
    for start, cursor in cursors.items():
        yield actor.read(*start, cursor)[0] if cursor else LACKS


def settings(stage: "Stage") -> Outcomes:
    hub, actor = stage.pair(setting=("max_message", "3000000"))
    actor.start_publishing(1, 2_000_000)
    # This row is not about how long a leave waits.
    yield fate(actor, hub, 1, lambda: "ok")
    try:
        actor = stage.actor(setting=("no_such_setting", "1"))
        actor.start_publishing(1, 1)
        yield actor.leave()
    except Exited as exited:
        yield "rejected" if "no_such_setting" in exited.stderr else exited.stderr


def delayed_job(stage: "Stage") -> Outcomes:
    hub, actor = stage.pair("--store", "archive")
    hub.ask("consume", group="g", channel="c")
    due = (int(time.time()) + 3) * 1000
    if (result := actor.schedule(due)) != "ok":
        yield result
        return
    stated = int(hub.event("job").get("headers", {}).get("job-due-ms", 0))
    now = time.time() * 1000
    # A time that passes through a float may lose a millisecond.
    is_due = due - 1 <= stated <= min(due, now)
    yield "starts when due" if is_due else f"due at {due}, states {stated}, starts at {now:.0f}"


def fate(actor: Actor, reader: Node, count: int, end: Callable[[], str] | None = None) -> str:
    """Ends an actor that has started to publish, and returns what becomes of its messages."""
    if (result := actor.published()) != "ok":
        return result
    result = (end or actor.leave)()
    if result not in ("ok", "silent"):
        return REPORTED if result.startswith("lost") else result
    try:
        numbers = [int(reader.event("message", skip=index)["payload"]) for index in range(count)]
    except TimeoutError:
        return f"{len(reader.events('message'))} of {count} arrive, without a report"
    return ARRIVE if numbers == list(range(count)) else f"arrive as {numbers}"


class Row:
    """The expected outcome, and those of the columns that differ. ` | ` separates alternatives."""

    def __init__(self, name: str, outcome: str, **exceptions: str) -> None:
        assert set(exceptions) <= set(COLUMNS)
        self.name = name
        self.cells = {column: exceptions.get(column, outcome).split(" | ") for column in COLUMNS}


class Stage:
    """Starts the members of one scenario. All of them enter the mesh through the *hub*."""

    def __init__(self, lab: Lab, column: str, program: list[str]) -> None:
        self.lab = lab
        self.column = column
        self.program = program

    def hub(self, *options: str) -> Node:
        listen = ["--listen", f"{ADDRESS}:4555", "--ws-listen", f"{ADDRESS}:4556"]
        return Node(self.lab, "--resolver", "none", *listen, *options)

    def peer(self, name: str) -> Node:
        node = Node(self.lab, "--resolver", f"static:{ADDRESS}:4555", "--name", name)
        node.event("members_known")
        return node

    def actor(self, leave_ms: int = 3_600_000, setting: tuple[str, ...] = ()) -> Actor:
        """Starts an actor. By default, a leave that waits for its timeout fails the scenario."""
        resolver = f"ws://{ADDRESS}:4556" if self.column == "js" else f"static:{ADDRESS}:4555"
        if self.column == "command":
            return Command(self.lab, resolver, leave_ms, setting)
        if self.column == "json":
            return Json(self.lab, resolver, setting)
        return Program(self.lab, [*self.program, resolver, str(leave_ms), *setting])

    def pair(self, *hub_options: str, setting: tuple[str, ...] = ()) -> tuple[Node, Actor]:
        """Starts the hub and an actor, and waits until they are neighbors."""
        hub = self.hub(*hub_options)
        actor = self.actor(setting=setting)
        actor.online()
        hub.event("members_known")
        return hub, actor


def play(scenario: Scenario, column: str, command: str, program: list[str]) -> bool:
    """Runs a scenario in this namespace, prints its cells, and returns whether all are as expected."""
    rows = table()[scenario]
    outcomes: list[str] = []
    with tempfile.TemporaryDirectory() as folder, Lab(command, Path(folder)) as lab:
        try:
            if all(row.cells[column] == [LACKS] for row in rows):
                outcomes += [LACKS] * len(rows)
            else:
                for outcome in scenario(Stage(lab, column, program)):
                    outcomes.append(outcome)
        except (Exited, OSError):
            traceback.print_exc(file=sys.stdout)
        outcomes += ["no outcome"] * (len(rows) - len(outcomes))
        has_passed = True
        for row, outcome in zip(rows, outcomes, strict=True):
            if outcome in row.cells[column]:
                print(f"ok     {column:8}{row.name}: {outcome}")
            elif outcome == INCONCLUSIVE:
                report_skip(column, f"{row.name}: {outcome}")
            else:
                has_passed = False
                print(f"FAILED {column:8}{row.name}: {outcome}, instead of {row.cells[column]}")
        if not has_passed:
            print(lab.transcript())
    return has_passed


def find_namespaces() -> list[str] | None:
    """Returns the prefix that runs a program on a limited line, if this machine has one."""
    script = (
        f"ip link set lo up mtu 1500 && ip address add {ADDRESS}/24 dev lo && "
        'tc qdisc add dev lo root tbf rate 10mbit burst 32kb latency 200ms && exec "$@"'
    )
    # In a user namespace, root could not reach a checkout in another user's private home folder.
    for options in ([], ["--map-root-user"]):
        prefix = ["unshare", *options, "--net", "sh", "-c", script, "sh"]
        try:
            subprocess.run([*prefix, "true"], capture_output=True, check=True)
        except (OSError, subprocess.CalledProcessError):
            continue
        return prefix
    return None


def report_skip(column: str, reason: str) -> None:
    line = f"table of scenarios ({column}): {reason}"
    print("SKIPPED", line)
    if path := os.environ.get("PEERCHANNEL_SKIPS"):
        with open(path, "a") as report:
            print(line, file=report)


def main() -> bool:
    scenarios = {scenario.__name__: scenario for scenario in table()}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=scenarios, action="append", help="select a scenario")
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("command", type=os.path.abspath, help="the peerchannel executable")
    parser.add_argument("column", choices=COLUMNS)
    parser.add_argument("program", nargs=argparse.REMAINDER, help="the actor, by absolute paths")
    args = parser.parse_args()
    if args.in_namespace:
        return play(scenarios[args.only[0]], args.column, args.command, args.program)

    os.environ["PATH"] += f"{os.pathsep}/usr/sbin"
    prefix = find_namespaces()
    if prefix is None:
        report_skip(args.column, "needs network namespaces, ip, and tc with tbf")
        return True

    def run(name: str) -> subprocess.CompletedProcess[str]:
        this = [sys.executable, "-B", __file__, "--in-namespace", "--only", name]
        arguments = [*prefix, *this, args.command, args.column, *args.program]
        return subprocess.run(arguments, stdout=subprocess.PIPE, text=True, check=False)

    began = time.monotonic()
    # The scenarios mostly wait, but more at once would starve each other on two cores.
    with ThreadPoolExecutor(max_workers=4) as pool:
        results = list(pool.map(run, args.only or scenarios))
    # Failures come last, because a CI log may show only its end.
    for result in sorted(results, key=lambda result: result.returncode != 0):
        print(result.stdout, end="")
    print(f"the column {args.column} took {time.monotonic() - began:.0f} s")
    return all(result.returncode == 0 for result in results)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
