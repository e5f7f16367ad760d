# SPDX-License-Identifier: Apache-2.0
"""The device, the proxy clients and the broker of the gateway's scenarios."""

from __future__ import annotations

import asyncio
import json
import math
import struct
import time
from collections import deque
from contextlib import closing, suppress
from dataclasses import dataclass, field

from heliograph.apps.gateway.mqtt.broker_connection import Message

DEVICE_PORT = 1502
PROXY_PORT = 5020
SAFE_VALUE = 5
RULES = {
    "speed": {},
    "flow": {"max_per_day": 5},
    "dose": {},
    "switch": {},
    "limit": {"for": 20, "safe": SAFE_VALUE},
    "watchdog": {"for": 20, "safe": SAFE_VALUE, "repeats": True},
    "reserve": {"for": 86400, "safe": SAFE_VALUE},
}
NAMES = list(RULES)
"""The names of the registers, by address."""
SCHEMA = {
    "holding_registers": {
        name: {"address": address, "mode": "w" if name == "dose" else "rw"}
        for address, name in enumerate(NAMES)
    }
}
BUSY = 6
WRITE_REGISTER = 6
REQUEST = struct.Struct(">HHHBBHH")


@dataclass
class Write:
    """A write that a client has sent or the device has received. MQTT writes have no `client`."""

    name: str
    value: int
    client: ProxyClient | None = None
    at: float = field(default_factory=lambda: time.monotonic())  # noqa: PLW0108 - virtual time
    code: int | None = None
    """The response's exception code, 0 for success, or None without a response."""
    answered_at: float = math.inf


class Device:
    """Unit 1 of a line on which no other unit responds."""

    def __init__(self, latency, trace):
        self.values = dict.fromkeys(NAMES, 0)
        self.writes = []
        self.ignored_at = []
        self.fault = None
        self.fault_ends_at = -math.inf
        self._latency = latency
        self._trace = trace

    def executed(self, name):
        return [write.value for write in self.writes if write.name == name and write.code == 0]

    def received_at(self, write):
        """Return when a client's write, which must have a unique value, first arrived."""
        return min((sent.at for sent in self.writes if sent.value == write.value), default=math.inf)

    async def serve(self, reader, writer):
        with closing(writer), suppress(EOFError, ConnectionError):
            while True:
                frame = await reader.readexactly(REQUEST.size)
                _, _, _, unit, function, address, number = REQUEST.unpack(frame)
                fault = self.fault if time.monotonic() < self.fault_ends_at else None
                response = self._respond(function, address, number, fault) if unit == 1 else None
                if fault == "disconnect":
                    return
                if response is not None:
                    await asyncio.sleep(self._latency)
                    writer.write(frame[:4] + struct.pack(">HB", len(response) + 1, unit) + response)

    def _respond(self, function, address, number, fault):
        if function == WRITE_REGISTER:
            self._trace("device receives", NAMES[address], number, fault or "")
            self.writes.append(Write(NAMES[address], number, code=None if fault else 0))
        if fault == "silence":
            self.ignored_at.append(time.monotonic())
            return None
        if fault:
            return bytes([function | 0x80, BUSY])
        if function == WRITE_REGISTER:
            self.values[NAMES[address]] = number
            return struct.pack(">BHH", function, address, number)
        values = [*self.values.values(), *[0] * number][address : address + number]
        return struct.pack(f">BB{number}H", function, 2 * number, *values)


class ProxyClient:
    """A connection to the proxy that sends requests without waiting for earlier responses."""

    def __init__(self, reader, writer):
        self.closed_at = math.inf
        self._reader = reader
        self._writer = writer
        self._pending = deque()

    def send(self, write):
        self._pending.append(write)
        address = NAMES.index(write.name)
        self._writer.write(REQUEST.pack(1, 0, 6, 1, WRITE_REGISTER, address, write.value))

    async def receive(self):
        with suppress(EOFError, ConnectionError):
            while True:
                header = await self._reader.readexactly(7)
                response = await self._reader.readexactly(header[5] - 1)
                write = self._pending.popleft()
                write.code = 0 if response[0] == WRITE_REGISTER else response[1]
                write.answered_at = time.monotonic()

    def close(self):
        self.closed_at = min(self.closed_at, time.monotonic())
        self._writer.close()


class Broker:
    """Replaces `BrokerConnection`, because paho's sockets don't work on virtual time."""

    refused = ()

    def __init__(self):
        self.published = set()
        """The names and values that the state topic has shown."""

    def connect(self, _settings, _client_id, _status_topic, on_message):
        self._deliver = on_message
        return self

    def send(self, write):
        topic = f"heliograph/pump/{write.name}/set"
        self._deliver(Message(topic, str(write.value).encode(), retained=False))

    def publish(self, topic, payload, *_, **__):
        if topic.endswith("/pump/state"):
            self.published.update(json.loads(payload)["values"].items())

    async def open(self, _topics):
        """Accept the connection."""

    def subscribe(self, _topics):
        """Accept the subscriptions."""

    async def close(self):
        """Accept the disconnect."""

    async def ended(self):
        await asyncio.Event().wait()

    def unacknowledged_readings(self):
        return []
