"""What a scenario can ask of the node under test, and how each kind of interface does it."""

import json
import re
from abc import ABC, abstractmethod
from datetime import UTC, datetime

from lab import MESH, Exited, Lab, Node, Process

LACKS = "lacks the feature"

# The timeout of a command includes its join, which takes seconds on a busy machine.
JOIN_MS = 15_000


class Actor(ABC):
    """A member of the open mesh `table`, which uses the channel `c` and the group `g`.

    A failure is returned as `error CODE`. Times are in milliseconds, since 1970 where absolute.
    """

    @abstractmethod
    def online(self) -> None:
        """Looks for the mesh, and waits for the member list if the interface can."""

    @abstractmethod
    def start_publishing(self, count: int, size: int, kind: str = "plain") -> None:
        """Publishes the numbers from 0, padded with spaces, without waiting for any.

        If `kind` is `keyed`, the odd ones have the key `k`.
        """

    @abstractmethod
    def published(self) -> str:
        """Waits for those publishes, and returns `ok`."""

    @abstractmethod
    def schedule(self, due: int) -> str:
        """Publishes a delayed job, and returns `ok`."""

    @abstractmethod
    def find(self, name: str, timeout: int) -> str:
        """Returns a member's node id."""

    @abstractmethod
    def read(self, start: str, number: int, cursor: str | None) -> tuple[str, str | None]:
        """Reads a history from `last` N, `time` N or `latest`. Returns its texts and its cursor."""

    @abstractmethod
    def consume(self) -> str:
        """Works until caught up in a group that needs its archive. Returns `ok` and the jobs."""

    @abstractmethod
    def leave(self) -> str:
        """Leaves, and returns `ok` or `lost COUNT`."""

    @abstractmethod
    def exit(self) -> str:
        """Ends the process without leaving. Returns `reported` after a warning, or `silent`."""


class Program(Actor):
    """A program in one of the languages: `PROGRAM RESOLVER LEAVE_TIMEOUT [SETTING JSON_VALUE]`.

    It reads orders from stdin, each a line of words, and answers each with one line. If it cannot
    join, it writes why to stderr and exits.
    """

    def __init__(self, lab: Lab, arguments: list[str]) -> None:
        self._process = Process(lab, arguments)
        self._answers = 0

    def online(self) -> None:
        self._ask("online")

    def start_publishing(self, count: int, size: int, kind: str = "plain") -> None:
        # This order has two answers: `started`, and then the result.
        self._ask("publish", count, size, kind)

    def published(self) -> str:
        return self._answer()

    def schedule(self, due: int) -> str:
        return self._ask("schedule", due)

    def find(self, name: str, timeout: int) -> str:
        return self._ask("find", name, timeout)

    def read(self, start: str, number: int, cursor: str | None) -> tuple[str, str | None]:
        *texts, cursor = self._ask("read", start, number, cursor or "-").split()
        return " ".join(texts), cursor

    def consume(self) -> str:
        return self._ask("consume")

    def leave(self) -> str:
        return self._ask("leave")

    def exit(self) -> str:
        self._process.send("exit")
        if status := self._process.finish():
            return f"exit status {status}"
        if self._process.lines[-1] == LACKS:
            return LACKS
        has_warned = re.search("commit|confirm|acknowledg|not have reached", self._process.stderr())
        return "reported" if has_warned else "silent"

    def _ask(self, *words: object) -> str:
        self._process.send(" ".join(map(str, words)))
        return self._answer()

    def _answer(self) -> str:
        self._answers += 1
        self._process.wait(lambda: len(self._process.lines) >= self._answers)
        return self._process.lines[self._answers - 1].strip()


class Command(Actor):
    """The command. One `publish` reads all messages from its stdin, and other steps get a call each."""

    def __init__(self, lab: Lab, resolver: str, leave_ms: int, setting: tuple[str, ...]) -> None:
        self._lab = lab
        self._options = [MESH, "--channel", "c", "--open", "--resolver", resolver, *tuning(setting)]
        self._leave_ms = leave_ms
        self._publisher: Process | None = None

    def online(self) -> None:
        self._publish()

    def start_publishing(self, count: int, size: int, kind: str = "plain") -> None:
        self._publish().send("\n".join(str(number).ljust(size) for number in range(count)))

    def published(self) -> str:
        return "ok"

    def schedule(self, due: int) -> str:
        return self._result(self._start("publish", "later", "--due", as_date(due)))

    def find(self, name: str, timeout: int) -> str:
        timeout = max(timeout, JOIN_MS)
        call = self._start("request", "who", "--to", name, "--timeout", f"{timeout}ms")
        codes = {"members are called": "ambiguous_name", "is not in the mesh": "unknown_member"}
        result = self._result(call, codes)
        return call.lines[0] if result == "ok" else result

    def read(self, start: str, number: int, cursor: str | None) -> tuple[str, str | None]:
        options = {"last": f"--history={number}", "time": f"--since={as_date(number)}"}
        cursor = cursor or f"{start}.cursor"
        origin = options.get(start, "--latest")
        call = self._start("subscribe", origin, "--cursor", cursor, "--until-caught-up", "--json")
        self._result(call)
        return " ".join(json.loads(line)["payload"] for line in call.lines), cursor

    def consume(self) -> str:
        # It needs no option, because it remembers that the group has used an archive.
        call = self._start("consume", "--group", "g", "--command", "cat", "--until-caught-up")
        return " ".join([self._result(call, {"has used an archive": "incomplete"}), *call.lines])

    def leave(self) -> str:
        if not self._publisher or self._publisher.finish() == 0:
            return "ok"
        if lost := re.search(r"(\d+) of \d+ messages not acknowledged", self._publisher.stderr()):
            return f"lost {lost[1]}"
        raise Exited(self._publisher.stderr())

    def exit(self) -> str:
        # It has no way to end, other than a signal, that does not leave.
        return "silent" if self.leave() == "ok" else "reported"

    def _publish(self) -> Process:
        if not self._publisher:
            self._publisher = self._start("publish", "--timeout", f"{self._leave_ms}ms")
        return self._publisher

    def _start(self, name: str, *options: str) -> Process:
        return Process(self._lab, [self._lab.command, name, *self._options, *options])

    def _result(self, call: Process, codes: dict[str, str] | None = None) -> str:
        """Waits for a call. The command prints no error codes, so `codes` has them by their text."""
        if call.finish() == 0:
            return "ok"
        for text, code in (codes or {}).items():
            if text in call.stderr():
                return f"error {code}"
        raise Exited(call.stderr())


class Json(Actor):
    """`peerchannel node --json`."""

    def __init__(self, lab: Lab, resolver: str, setting: tuple[str, ...]) -> None:
        self._node = Node(lab, "--resolver", resolver, *tuning(setting))
        self._result = "ok"

    def online(self) -> None:
        self._node.event("members_known")

    def start_publishing(self, count: int, size: int, kind: str = "plain") -> None:
        refs = []
        for number in range(count):
            key = {"key": "k"} if kind == "keyed" and number % 2 else {}
            payload = str(number).ljust(size)
            refs.append(self._node.start("publish", channel="c", payload=payload, **key))
        # Only its reply shows that a publish has started.
        for ref in refs:
            if code := self._node.event(ref=ref).get("code"):
                self._result = f"error {code}"

    def published(self) -> str:
        return self._result

    def schedule(self, due: int) -> str:
        reply = self._node.ask("publish", channel="c", payload="later", due=due)
        return f"error {reply['code']}" if "code" in reply else "ok"

    def find(self, name: str, timeout: int) -> str:
        reply = self._node.ask("request", channel="c", payload="", to=name, timeout_ms=timeout)
        return reply.get("payload") or f"error {reply['code']}"

    def read(self, start: str, number: int, cursor: str | None) -> tuple[str, str | None]:
        field = {"last": "history", "time": "since"}.get(start)
        origin = {field: number} if field else {"latest": True}
        self._node.ask("unsubscribe", channel="*")
        earlier = len(self._node.events("message"))
        newest = len(self._node.events("message", payload="4"))
        self._node.ask("subscribe", channel="c", **origin)
        # No event marks the end of a history, so this relies on the scenario's newest message.
        self._node.event("message", payload="4", skip=newest)
        return " ".join(event["payload"] for event in self._node.events("message")[earlier:]), None

    def consume(self) -> str:
        flags = {"until_caught_up": True, "require_archive": True}
        if code := self._node.ask("consume", group="g", channel="c", **flags).get("code"):
            return f"error {code}"
        if detail := self._node.event("consumer_stopped").get("detail"):
            return "error incomplete" if "requires an archive" in detail else detail
        return " ".join(["ok", *(job["payload"] for job in self._node.events("job"))])

    def leave(self) -> str:
        self._node.start("leave")
        return self._outcome()

    def exit(self) -> str:
        self._node.terminate()
        return "silent" if self._outcome() == "ok" else "reported"

    def _outcome(self) -> str:
        if self._node.finish() == 0:
            return "ok"
        if ranges := self._node.events("uncommitted"):
            return f"lost {sum(event['last'] - event['first'] + 1 for event in ranges)}"
        raise Exited(self._node.stderr())


def tuning(setting: tuple[str, ...]) -> list[str]:
    return ["--tuning", "=".join(setting)] if setting else []


def as_date(time: int) -> str:
    return datetime.fromtimestamp(time // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%S")
