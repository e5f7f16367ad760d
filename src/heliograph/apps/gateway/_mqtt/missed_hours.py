# SPDX-License-Identifier: Apache-2.0
"""Backfills the hourly statistics of Home Assistant's energy dashboard after an outage.

Home Assistant attributes all the energy from an outage to the hour in which it next sees the
counter. It does accept imported statistics, though, so the gateway records its counters on the
hour and imports any hours that are missing between two existing ones.

https://developers.home-assistant.io/docs/api/websocket
"""

from __future__ import annotations

import asyncio
import datetime as dt
import json
import time
from collections.abc import Callable, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, NamedTuple

from websockets.asyncio.client import connect

from heliograph._util.files.reading_and_writing import parse_json, read_bytes, write_bytes

_HOUR_S: Final = 3600
_RETENTION_HOURS: Final = 10 * 24
"""How long counters are kept. After a longer outage, Home Assistant has discarded its sum and
starts a new one."""
_MAX_SAMPLE_OFFSET_S: Final = 60
"""How far from the full hour a sample may be taken and still count for that hour."""
_STATISTICS_DELAY_S: Final = 180
"""How long after the full hour Home Assistant is assumed to have compiled its statistics."""
_TIMEOUT_S: Final = 30.0
_ROUNDING_TOLERANCE: Final = 1e-6
"""How far floating-point errors may move a counter or a sum, in its unit."""
_UNIT_FACTORS: Final = {
    "Wh": 1,
    "kWh": 1e3,
    "MWh": 1e6,
    "GWh": 1e9,
    "MJ": 1e6 / 3600,
    "GJ": 1e9 / 3600,
    "L": 1,
    "m³": 1e3,
}
"""Conversion factors to Wh or L, because a user may have changed an entity's unit."""


class Total(NamedTuple):
    """A counter, in Home Assistant's unit."""

    value: float
    unit: str


class Row(NamedTuple):
    """One hour of statistics: its start time, and the counter and running sum at its end."""

    start: int
    state: float
    sum: float


def backfill_rows(rows: Sequence[Row], recorded: Mapping[int, float]) -> list[Row]:
    """Return the rows that fill the gaps in Home Assistant's statistics.

    Args:
        rows: The existing rows, in chronological order.
        recorded: The recorded counter values, by seconds since the epoch.
    """
    missing_rows = []
    for before, after in pairwise(rows):
        for start in range(before.start + _HOUR_S, after.start, _HOUR_S):
            state = recorded.get(start + _HOUR_S)
            if state is None:
                continue
            if not before.state - _ROUNDING_TOLERANCE <= state <= after.state + _ROUNDING_TOLERANCE:
                continue
            total = before.sum + max(0.0, state - before.state)
            if total <= after.sum + _ROUNDING_TOLERANCE:  # otherwise the sum was reset
                missing_rows.append(Row(start, state, min(total, after.sum)))
    return missing_rows


class MissedHours:
    """Records counters every hour, and imports the hours that Home Assistant is missing.

    Args:
        url: Home Assistant's base URL.
        token: An administrator's access token.
        file: The state file, which persists the recorded counters across restarts.
        totals: Returns the current counter values, by the unique ID of their entity.
    """

    def __init__(
        self, url: str, token: str, file: Path, totals: Callable[[], Mapping[str, Total]]
    ) -> None:
        self._backfill_error: Exception | None = None
        self._save_error: OSError | None = None
        self._url = _websocket_url(url)
        self._token = token
        self._file = file
        self._totals = totals
        self._samples: dict[str, dict[int, Total]] = {}
        try:
            for name, hours in parse_json(read_bytes(file)).items():
                self._samples[name] = {int(hour): Total(*total) for hour, total in hours.items()}
        except OSError, ValueError, TypeError, AttributeError:
            self._samples = {}  # the file doesn't exist yet, or a power failure has corrupted it

    @property
    def failure(self) -> Exception | None:
        """The error from the last backfill or the last write of the state file, if any."""
        return self._backfill_error or self._save_error

    async def run(self) -> None:
        """Record and backfill every hour until canceled."""
        while True:
            await asyncio.sleep(_HOUR_S - time.time() % _HOUR_S)
            now = time.time()
            hour = round(now / _HOUR_S) * _HOUR_S
            if abs(now - hour) > _MAX_SAMPLE_OFFSET_S:
                continue  # the clock was stepped, or the machine was suspended
            try:
                self.record_hour(hour)
                await asyncio.sleep(_STATISTICS_DELAY_S)
                async with asyncio.timeout(_TIMEOUT_S):
                    await self.fill()
            except Exception as error:  # noqa: BLE001 - a new Home Assistant may change its API
                self._backfill_error = error
            else:
                self._backfill_error = None

    def record_hour(self, hour: int) -> None:
        """Record the current counter values for `hour`, given in seconds since the epoch."""
        for name, total in self._totals().items():
            self._samples.setdefault(name, {})[hour] = total
        oldest = hour - _RETENTION_HOURS * _HOUR_S
        self._samples = {
            name: recent
            for name, hours in self._samples.items()
            if (
                recent := {
                    recorded_hour: total
                    for recorded_hour, total in hours.items()
                    if recorded_hour >= oldest
                }
            )
        }
        try:
            write_bytes(self._file, json.dumps(self._samples).encode())
        except OSError as error:
            self._save_error = error
        else:
            self._save_error = None

    async def fill(self) -> int:
        """Import the missing hours into Home Assistant, and return their number.

        Raises:
            OSError: Home Assistant is unreachable or rejected a request.
        """
        async with connect(self._url, open_timeout=_TIMEOUT_S, max_size=2**24) as socket:
            session = _Session(socket)
            await session.log_in(self._token)
            registry = await session.call("config/entity_registry/list")
            entities = {
                entry["entity_id"]: self._samples[entry["unique_id"]]
                for entry in registry
                if entry["platform"] == "mqtt" and entry["unique_id"] in self._samples
            }
            if not entities:
                return 0
            statistics = await session.call(
                "recorder/get_statistics_metadata", statistic_ids=[*entities]
            )
            return sum(
                [
                    await self._fill(session, entry, entities[entry["statistic_id"]])
                    for entry in statistics
                ]
            )

    async def _fill(
        self, session: _Session, statistic: Mapping[str, Any], hours: Mapping[int, Total]
    ) -> int:
        name = statistic["statistic_id"]
        unit = statistic["statistics_unit_of_measurement"]
        kind = statistic.get("unit_class")
        factor = _UNIT_FACTORS.get(unit)
        if factor is None or not statistic["has_sum"]:
            return 0
        response = await session.call(
            "recorder/statistics_during_period",
            start_time=_isoformat(min(hours) - 2 * _HOUR_S),
            statistic_ids=[name],
            period="hour",
            types=["state", "sum"],
            units={kind: unit} if kind else {},
        )
        rows = [
            Row(entry["start"] // 1000, entry["state"], entry["sum"])
            for entry in response.get(name, ())
            if entry.get("state") is not None and entry.get("sum") is not None
        ]
        recorded = {
            hour: entry.value * _UNIT_FACTORS[entry.unit] / factor
            for hour, entry in hours.items()
            if entry.unit in _UNIT_FACTORS  # the counter may have had no unit at that time
        }
        missing_rows = backfill_rows(rows, recorded)
        if not missing_rows:
            return 0
        metadata = {
            "has_sum": True,
            "name": statistic.get("name"),
            "source": "recorder",
            "statistic_id": name,
            "unit_of_measurement": unit,
        }
        stats = [
            {"start": _isoformat(entry.start), "state": entry.state, "sum": entry.sum}
            for entry in missing_rows
        ]
        # Home Assistant versions require different keys, and reject unknown ones.
        forms: list[dict[str, Any]] = [
            {"mean_type": 0, "unit_class": kind},
            {"has_mean": False, "mean_type": 0},
            {"has_mean": False},
        ]
        for form in forms:
            try:
                fields = {**metadata, **form}
                await session.call("recorder/import_statistics", metadata=fields, stats=stats)
                break
            except RefusedCommandError:
                if form is forms[-1]:
                    raise
        return len(missing_rows)


def _websocket_url(url: str) -> str:
    return f"ws{url.rstrip('/').removeprefix('http')}/api/websocket"


async def check_token(url: str, token: str) -> None:
    """Verify that Home Assistant accepts a token and allows it to import statistics.

    Raises:
        OSError: Home Assistant is unreachable or rejected the token.
        WebSocketException: The server is not Home Assistant.
    """
    async with connect(_websocket_url(url), open_timeout=_TIMEOUT_S) as socket:
        session = _Session(socket)
        await session.log_in(token)
        if not (await session.call("auth/current_user"))["is_admin"]:
            raise PermissionError("the token does not belong to an administrator")


class RefusedCommandError(OSError):
    """Home Assistant rejected a command."""


class _Session:
    """A session with Home Assistant's WebSocket API."""

    def __init__(self, socket: Any) -> None:
        self._socket = socket
        self._number = 0

    async def log_in(self, token: str) -> None:
        await self._receive()
        await self._socket.send(json.dumps({"type": "auth", "access_token": token}))
        response = await self._receive()
        if response["type"] != "auth_ok":
            raise PermissionError(
                "Home Assistant rejected the token; create a new one as an administrator"
            )

    async def call(self, command: str, **arguments: Any) -> Any:
        """Execute a command and return its result."""
        self._number += 1
        await self._socket.send(json.dumps({"id": self._number, "type": command, **arguments}))
        response = await self._receive()
        if not response.get("success"):
            raise RefusedCommandError(f"Home Assistant rejected {command}: {response.get('error')}")
        return response["result"]

    async def _receive(self) -> dict[str, Any]:
        message: dict[str, Any] = json.loads(await self._socket.recv())
        return message


def _isoformat(seconds: int) -> str:
    return dt.datetime.fromtimestamp(seconds, dt.UTC).isoformat()
