# Generated from _asyncio/_mqtt.py by tools/generate_blocking.py. Do not edit.
# fmt: off
"""The MQTT listener of a node."""

from types import TracebackType
from typing import Self

from .. import _native
from .._threads import finish


class MqttListener:
    """A running MQTT broker, from `Mesh.serve_mqtt`. It runs until `stop`, or the node leaves."""

    def __init__(self, native: _native.MqttListener) -> None:
        self._native = native

    @property
    def endpoints(self) -> list[str]:
        """The URLs at which it accepts clients, with the ports that were picked."""
        return self._native.endpoints

    def stats(self) -> dict[str, int]:
        """Returns its counters, such as `clients`, `received`, `sent` and `lost`."""
        return self._native.stats()

    def stop(self) -> None:
        """Disconnects the clients, and waits up to 5 s until their sessions are saved."""
        finish(self._native.stop())

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"<MqttListener {' '.join(self.endpoints)}>"
