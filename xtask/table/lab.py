"""The processes of one scenario, and the waits for their output."""

import contextlib
import json
import os
import signal
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

MESH = "table"

# The namespace's own address. Members do not relay WebSocket clients to a loopback address.
ADDRESS = "10.47.0.1"

# Seconds for any one wait. It only catches hangs, so it allows for a very busy machine.
PATIENCE = int(os.environ.get("PEERCHANNEL_TABLE_PATIENCE", "120"))

Event = dict[str, Any]


class Exited(Exception):
    """A process has ended before it printed what was expected."""

    def __init__(self, stderr: str) -> None:
        super().__init__(stderr)
        self.stderr = stderr


class Lab:
    """Owns the processes, which run in `folder` and see none of the user's settings."""

    def __init__(self, command: str, folder: Path) -> None:
        self.command = command
        self.folder = folder
        self.processes: list[Process] = []
        self.environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("PEERCHANNEL") and not name.lower().endswith("_proxy")
        }
        for name in ("XDG_CONFIG_HOME", "XDG_STATE_HOME", "XDG_RUNTIME_DIR"):
            self.environment[name] = str(folder)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        for process in self.processes:
            process.kill()

    def transcript(self) -> str:
        """Returns the end of each process's output."""
        lines = []
        for process in self.processes:
            lines.append(f"  $ {' '.join(process.arguments)}")
            output = process.lines[-8:] + process.stderr().splitlines()[-8:]
            lines += [f"    {line[:200]}" for line in output]
        return "\n".join(lines)


class Process:
    """A running program, and the lines that it has printed."""

    def __init__(self, lab: Lab, arguments: list[str]) -> None:
        self.arguments = arguments
        self.lines: list[str] = []
        self._changed = threading.Condition()
        self._has_ended = False
        self._log = lab.folder / f"{len(lab.processes)}.log"
        with self._log.open("w") as log:
            self._child = subprocess.Popen(
                arguments,
                cwd=lab.folder,
                env=lab.environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        lab.processes.append(self)
        threading.Thread(target=self._read, daemon=True).start()

    def send(self, line: str) -> None:
        assert self._child.stdin
        # The next wait reports a program that has ended.
        with contextlib.suppress(BrokenPipeError):
            self._child.stdin.write(f"{line}\n")
            self._child.stdin.flush()

    def wait(self, condition: Callable[[], object]) -> None:
        """Waits until the output meets a condition."""
        with self._changed:
            if not self._changed.wait_for(lambda: condition() or self._has_ended, PATIENCE):
                raise TimeoutError(f"{self.arguments} did not answer within {PATIENCE} s")
            if not condition():
                raise Exited(self.stderr())

    def finish(self) -> int:
        """Ends the input, and returns the exit status."""
        assert self._child.stdin
        with contextlib.suppress(BrokenPipeError):
            self._child.stdin.close()
        self.wait(lambda: self._has_ended)
        return self._child.wait()

    def freeze(self) -> None:
        self._child.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._child.send_signal(signal.SIGCONT)

    def terminate(self) -> None:
        self._child.terminate()

    def kill(self) -> None:
        self._child.kill()
        self._child.wait()

    def stderr(self) -> str:
        return self._log.read_text()

    def _read(self) -> None:
        assert self._child.stdout
        for line in self._child.stdout:
            with self._changed:
                self._add(line.rstrip("\n"))
                self._changed.notify_all()
        with self._changed:
            self._has_ended = True
            self._changed.notify_all()

    def _add(self, line: str) -> None:
        self.lines.append(line)


class Node(Process):
    """A `peerchannel node`. It acknowledges every job, and answers every request with its id."""

    def __init__(self, lab: Lab, *options: str) -> None:
        self._events: list[Event] = []
        self._last_ref = 0
        super().__init__(lab, [lab.command, "node", MESH, "--json", "--open", *options])
        self.id: str = self.event("listening")["node"]

    def start(self, command: str, **fields: object) -> int:
        """Sends a command, and returns its `ref`."""
        self._last_ref += 1
        self.send(json.dumps({"cmd": command, "ref": self._last_ref, **fields}))
        return self._last_ref

    def ask(self, command: str, **fields: object) -> Event:
        """Sends a command, and returns its first reply."""
        return self.event(ref=self.start(command, **fields))

    def store(self, text: str, **fields: object) -> None:
        """Publishes a message, and waits until an archive has it."""
        fields.update(channel="c", payload=text, stored=1, timeout_ms=PATIENCE * 1000)
        self.event("stored", ref=self.start("publish", **fields))

    def event(self, kind: str | None = None, skip: int = 0, **fields: object) -> Event:
        """Waits for an event that has these fields, after `skip` others that do."""
        self.wait(lambda: len(self.events(kind, **fields)) > skip)
        return self.events(kind, **fields)[skip]

    def events(self, kind: str | None = None, **fields: object) -> list[Event]:
        if kind:
            fields["event"] = kind
        return [event for event in self._events if fields.items() <= event.items()]

    def _add(self, line: str) -> None:
        super()._add(line)
        event = json.loads(line)
        self._events.append(event)
        if event["event"] == "job":
            self.send(json.dumps({"cmd": "ack", "job": event["job"]}))
        elif event["event"] == "request":
            self.send(json.dumps({"cmd": "reply", "request": event["request"], "payload": self.id}))
