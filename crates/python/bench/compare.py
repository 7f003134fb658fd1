"""Compares the rate of 256 B messages between two Python processes on loopback.

The time runs from the first publish until the subscriber's Python code has checked the last
message. Ours signs and encrypts, zenoh encrypts with QUIC, and NATS uses plain TCP through its
server. The systems take turns, and each ratio is of medians, against a rival's fastest variant.
"""

import argparse
import os
import platform
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib.metadata import version
from itertools import chain
from pathlib import Path
from statistics import median

PEERS = Path(__file__).resolve().with_name("peers.py")

OURS = ["ours-asyncio", "ours-blocking"]
# Without a target. Like the rivals it does not sign messages, so it shows what signing costs.
UNSIGNED = "ours-blocking-unsigned"
DOTNET = "ours-dotnet"
RIVALS = {"eclipse-zenoh": ["zenoh-callback", "zenoh-iterator"], "nats-py": ["nats"]}

# Seconds after which a process is killed, and its run fails.
RUN_LIMIT = 300

# The server must buffer a whole run, or it disconnects the subscriber as a slow consumer.
NATS_CONFIG = 'max_pending: 2GB\nwrite_deadline: "300s"\n'

CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench "
    "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE "
    "-keyout key.pem -out cert.pem"
)


@contextmanager
def running(folder: str, *command: str) -> Iterator[Iterator[str]]:
    """Runs a process, and gives the lines of its output."""
    with subprocess.Popen(
        command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        watchdog = threading.Timer(RUN_LIMIT, process.kill)
        watchdog.start()
        try:
            yield map(str.strip, process.stdout or ())
        finally:
            watchdog.cancel()
            process.kill()


def free_address(kind: socket.SocketKind) -> str:
    with socket.socket(type=kind) as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"


def read_time(lines: Iterator[str], who: str) -> float:
    line = next(lines, "it ended early")
    try:
        return float(line)
    except ValueError:
        sys.exit("\n".join([f"{who}: {line}", *lines]))


def measure(system: str, messages: int, folder: str, dotnet: str | None) -> float:
    """Messages per second in one run, with new processes."""
    with ExitStack() as stack:

        def peer(role: str, address: str) -> Iterator[str]:
            program = [sys.executable, str(PEERS), system]
            if dotnet and system == DOTNET:
                program = ["dotnet", dotnet]
            return stack.enter_context(running(folder, *program, role, str(messages), address))

        address = free_address(socket.SOCK_STREAM if system == "nats" else socket.SOCK_DGRAM)
        if system == "nats":
            Path(folder, "nats.conf").write_text(f"listen: {address}\n{NATS_CONFIG}")
            log = stack.enter_context(running(folder, "nats-server", "-c", "nats.conf"))
            if not any("Server is ready" in line for line in log):
                sys.exit("nats-server did not start")
        subscriber = peer("subscribe", address)
        if not (address := next(subscriber, "")).startswith("127.0.0.1:"):
            sys.exit("\n".join([f"{system} subscriber: {address}", *subscriber]))
        began = read_time(peer("publish", address), f"{system} publisher")
        return messages / (read_time(subscriber, f"{system} subscriber") - began)


def report(rates: dict[str, list[float]]) -> bool:
    """Prints the results, and returns whether all targets are met."""
    print("\n| System | Median, messages/s | Slowest | Fastest |\n|---|---|---|---|")
    for system, runs in rates.items():
        print(f"| {system} | {median(runs):,.0f} | {min(runs):,.0f} | {max(runs):,.0f} |")
    if DOTNET in rates:
        ratio = median(rates[DOTNET]) / max(median(rates[python]) for python in OURS)
        print(f"\n.NET against the faster interface of Python: {ratio:.2f}; the target is 1")
        return ratio >= 1
    print("\n| Ours | Against | Ratio | Target: at least 1 |\n|---|---|---|---|")
    ratios = []
    for ours in OURS:
        for rival, variants in RIVALS.items():
            ratio = median(rates[ours]) / max(median(rates[variant]) for variant in variants)
            verdict = "met" if ratio >= 1 else "MISSED"
            print(f"| {ours} | {rival} {version(rival)} | {ratio:.2f} | {verdict} |")
            ratios.append(ratio)
    return min(ratios) >= 1


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask bench python", description=__doc__)
    parser.add_argument("--messages", type=int, default=1_000_000, help="per run")
    parser.add_argument("--runs", type=int, default=5, help="per system")
    parser.add_argument("--quick", action="store_true", help="one run of 100,000 messages")
    parser.add_argument("--check", action="store_true", help="fail if a target is missed")
    parser.add_argument("--dotnet", help="compare with this Bench.dll instead of the rivals")
    options = parser.parse_args()
    messages, runs = (100_000, 1) if options.quick else (options.messages, options.runs)
    if min(messages, runs) < 1:
        parser.error("--messages and --runs must be at least 1")

    python = f"Python {platform.python_version()}"
    print(f"{runs} x {messages:,} messages of 256 B; {python}, {os.cpu_count()} cores")
    systems = [*OURS, DOTNET] if options.dotnet else [*OURS, UNSIGNED, *chain(*RIVALS.values())]
    rates: dict[str, list[float]] = {system: [] for system in systems}
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(CERTIFICATE.split(), cwd=folder, check=True, capture_output=True)
        for run in range(runs):
            first = run % len(systems)
            for system in systems[first:] + systems[:first]:
                rates[system].append(measure(system, messages, folder, options.dotnet))
                print(f"run {run + 1}: {system} {rates[system][-1]:,.0f}/s", file=sys.stderr)
    if not report(rates) and options.check:
        sys.exit("a target was missed")


if __name__ == "__main__":
    main()
