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
from typing import NamedTuple

from heliograph.apps.gateway._mqtt.broker_connection import Message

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
ILLEGAL_VALUE = 3
DEVICE_FAILURE = 4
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


class Failure(NamedTuple):
    """How the device fails one write."""

    code: int | None
    """The exception code, or None for no response."""
    applied_after_s: float | None
    """When the write takes effect regardless, or None if it doesn't."""


class Device:
    """Unit 1 of a line on which no other unit responds."""

    def __init__(self, latency, trace):
        self.values = dict.fromkeys(NAMES, 0)
        self.writes = []
        self.ignored_at = []
        self.fault = None
        self.fault_ends_at = -math.inf
        self.failures = {}
        """The `Failure` of the first write of a value, by that value."""
        self.timed_out_at = -math.inf
        """When such a failure last left a write unanswered."""
        self.bad_readings = {}
        """What a register's next reading shows, unless the previous one was bad too."""
        self.applied = {name: [] for name in NAMES}
        """The values that have taken effect, including those of failed writes."""
        self._first_readings = {}
        self._misread = set()
        self._late_writes = {}
        self._latency = latency
        self._trace = trace

    def executed(self, name):
        return [write.value for write in self.writes if write.name == name and write.code == 0]

    def received_at(self, write):
        """Return when a client's write, which must have a unique value, first arrived."""
        return min((sent.at for sent in self.writes if sent.value == write.value), default=math.inf)

    def shown_at(self, write):
        """Return when a reading first showed a write's value."""
        return self._first_readings.get((write.name, write.value), math.inf)

    def lose_power(self):
        self._late_writes.clear()
        self.values = dict.fromkeys(NAMES, 0)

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
        for name, late in list(self._late_writes.items()):
            # Writes take effect in order.
            is_overtaken = function == WRITE_REGISTER and name == NAMES[address]
            if is_overtaken or late.at <= time.monotonic():
                self._apply(name, self._late_writes.pop(name).value)
        if function == WRITE_REGISTER and not fault and self.failures.get(number):
            return self._fail(NAMES[address], number, self.failures.pop(number))
        if function == WRITE_REGISTER:
            self._trace("device receives", NAMES[address], number, fault or "")
            self.writes.append(Write(NAMES[address], number, code=None if fault else 0))
        if fault == "silence":
            self.ignored_at.append(time.monotonic())
            return None
        if fault:
            return bytes([function | 0x80, BUSY])
        if function == WRITE_REGISTER:
            self._apply(NAMES[address], number)
            return struct.pack(">BHH", function, address, number)
        values = [*map(self._read, NAMES[address : address + number]), *[0] * number][:number]
        return struct.pack(f">BB{number}H", function, 2 * number, *values)

    def _apply(self, name, value):
        self.values[name] = value
        self.applied[name].append(value)

    def _fail(self, name, value, failure):
        self._trace("device receives", name, value, failure)
        now = time.monotonic()
        self.writes.append(Write(name, value, code=failure.code))
        if failure.applied_after_s is not None:
            self._late_writes[name] = Write(name, value, at=now + failure.applied_after_s)
        if failure.code is None:
            self.ignored_at.append(now)
            self.timed_out_at = now
            return None
        return bytes([WRITE_REGISTER | 0x80, failure.code])

    def _read(self, name):
        if name in self.bad_readings and name not in self._misread:
            self._trace("device misreads", name)
            self._misread.add(name)
            return self.bad_readings.pop(name)
        self._misread.discard(name)
        self._first_readings.setdefault((name, self.values[name]), time.monotonic())
        return self.values[name]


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
