# SPDX-License-Identifier: Apache-2.0
"""Fills in the hours that Home Assistant's energy page has missed.

Home Assistant adds all energy of an outage to the hour in which it sees the counter again. It takes
hourly statistics afterwards, so the gateway notes its counters at each full hour, and gives those
of the hours that are missing between two that Home Assistant has.

https://developers.home-assistant.io/docs/api/websocket
"""

from __future__ import annotations

import asyncio
import datetime as dt
import json
import time
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from websockets.asyncio.client import connect
from websockets.exceptions import WebSocketException

from heliograph._util.files.reading_and_writing import parse_json, read_bytes, write_bytes

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path

_HOUR: Final = 3600
_KEPT: Final = 10 * 24
"""Hours for which counters are noted. After longer outages, Home Assistant has forgotten its sum,
and begins a new one."""
_NEAR: Final = 60
"""Seconds around a full hour in which the counters count as those of that hour; our choice."""
_COMPILED: Final = 180
"""Seconds after a full hour in which Home Assistant has written its statistics."""
_PATIENCE: Final = 30.0
"""Seconds for an answer."""
_SHARES: Final = {
    "Wh": 1,
    "kWh": 1e3,
    "MWh": 1e6,
    "GWh": 1e9,
    "MJ": 1e6 / 3600,
    "GJ": 1e9 / 3600,
    "L": 1,
    "m³": 1e3,
}
"""A user may have chosen another unit for an entity."""


class Total(NamedTuple):
    """A counter, in Home Assistant's unit."""

    value: float
    unit: str


class Row(NamedTuple):
    """What Home Assistant has of an hour: when it began, and the counter and the sum at its end."""

    start: int
    state: float
    sum: float


def missing(rows: Sequence[Row], noted: Mapping[int, float]) -> list[Row]:
    """Give the hours between those that Home Assistant has.

    Args:
        rows: What it has, in order.
        noted: Seconds since 1970 -> the counter then.
    """
    found = []
    for before, after in pairwise(rows):
        for start in range(before.start + _HOUR, after.start, _HOUR):
            state = noted.get(start + _HOUR)
            if state is None or not before.state <= state <= after.state:
                continue
            total = before.sum + state - before.state
            if total <= after.sum:  # else the sum was begun anew
                found.append(Row(start, state, total))
    return found


class MissedHours:
    """Notes counters at each full hour, and fills in what Home Assistant lacks.

    Args:
        url: Home Assistant's address, as a browser has it.
        token: An administrator's token.
        file: Where the counters are noted, so that they outlive the gateway.
        totals: Returns the present counters by the unique ids of their entities.
    """

    def __init__(
        self, url: str, token: str, file: Path, totals: Callable[[], Mapping[str, Total]]
    ) -> None:
        self.failure: Exception | None = None
        self._url = _socket_of(url)
        self._token = token
        self._file = file
        self._totals = totals
        self._noted: dict[str, dict[int, Total]] = {}
        try:
            for name, hours in parse_json(read_bytes(file)).items():
                self._noted[name] = {int(hour): Total(*each) for hour, each in hours.items()}
        except (OSError, ValueError, TypeError, AttributeError):
            self._noted = {}  # there is no file yet, or a power cut has damaged it

    async def run(self) -> None:
        """Do so each hour until cancelled."""
        while True:
            await asyncio.sleep(_HOUR - time.time() % _HOUR)
            now = time.time()
            hour = round(now / _HOUR) * _HOUR
            if abs(now - hour) > _NEAR:  # the clock was set, or the machine was suspended
                continue
            self.note(hour)
            await asyncio.sleep(_COMPILED)
            try:
                async with asyncio.timeout(_PATIENCE):
                    await self.fill()
                self.failure = None
            except (OSError, ValueError, WebSocketException) as error:
                self.failure = error

    def note(self, hour: int) -> None:
        """Note the present counters as those of a full hour."""
        for name, total in self._totals().items():
            self._noted.setdefault(name, {})[hour] = total
        oldest = hour - _KEPT * _HOUR
        self._noted = {
            name: kept
            for name, hours in self._noted.items()
            if (kept := {each: total for each, total in hours.items() if each >= oldest})
        }
        try:
            write_bytes(self._file, json.dumps(self._noted).encode())
        except OSError as error:
            self.failure = error

    async def fill(self) -> int:
        """Give Home Assistant the hours that it lacks; return how many.

        Raises:
            OSError: It can't be reached, or refuses.
        """
        async with connect(self._url, open_timeout=_PATIENCE, max_size=2**24) as socket:
            home = _Home(socket)
            await home.log_in(self._token)
            registry = await home.ask("config/entity_registry/list")
            entities = {
                each["entity_id"]: self._noted[each["unique_id"]]
                for each in registry
                if each["platform"] == "mqtt" and each["unique_id"] in self._noted
            }
            if not entities:
                return 0
            known = await home.ask("recorder/get_statistics_metadata", statistic_ids=[*entities])
            return sum(
                [await self._fill(home, each, entities[each["statistic_id"]]) for each in known]
            )

    async def _fill(self, home: _Home, about: Mapping[str, Any], hours: Mapping[int, Total]) -> int:
        name, unit = about["statistic_id"], about["statistics_unit_of_measurement"]
        kind, share = about.get("unit_class"), _SHARES.get(unit)
        if share is None or not about["has_sum"]:
            return 0
        answer = await home.ask(
            "recorder/statistics_during_period",
            start_time=_moment(min(hours) - 2 * _HOUR),
            statistic_ids=[name],
            period="hour",
            types=["state", "sum"],
            units={kind: unit} if kind else {},
        )
        rows = [
            Row(each["start"] // 1000, each["state"], each["sum"])
            for each in answer.get(name, ())
            if each.get("state") is not None and each.get("sum") is not None
        ]
        noted = {hour: each.value * _SHARES[each.unit] / share for hour, each in hours.items()}
        found = missing(rows, noted)
        if not found:
            return 0
        metadata = {
            "has_sum": True,
            "name": about.get("name"),
            "source": "recorder",
            "statistic_id": name,
            "unit_of_measurement": unit,
        }
        stats = [
            {"start": _moment(each.start), "state": each.state, "sum": each.sum} for each in found
        ]
        # Versions differ in the keys that they demand, and refuse those that they do not know.
        forms: list[dict[str, Any]] = [
            {"mean_type": 0, "unit_class": kind},
            {"has_mean": False, "mean_type": 0},
            {"has_mean": False},
        ]
        for form in forms:
            try:
                given = {**metadata, **form}
                await home.ask("recorder/import_statistics", metadata=given, stats=stats)
                break
            except RefusedCommandError:
                if form is forms[-1]:
                    raise
        return len(found)


def _socket_of(url: str) -> str:
    return f"ws{url.rstrip('/').removeprefix('http')}/api/websocket"


async def check_token(url: str, token: str) -> None:
    """See whether Home Assistant takes a token, and lets it fill in hours.

    Raises:
        OSError: It can't be reached, or refuses the token.
        WebSocketException: Something else answers there.
    """
    async with connect(_socket_of(url), open_timeout=_PATIENCE) as socket:
        home = _Home(socket)
        await home.log_in(token)
        if not (await home.ask("auth/current_user"))["is_admin"]:
            raise PermissionError("the token is not an administrator's")


class RefusedCommandError(OSError):
    """Home Assistant does not carry out a command."""


class _Home:
    """A session with Home Assistant."""

    def __init__(self, socket: Any) -> None:
        self._socket = socket
        self._number = 0

    async def log_in(self, token: str) -> None:
        await self._receive()
        await self._socket.send(json.dumps({"type": "auth", "access_token": token}))
        answer = await self._receive()
        if answer["type"] != "auth_ok":
            raise PermissionError(
                "Home Assistant refuses the token; make a new one, as an administrator"
            )

    async def ask(self, command: str, **arguments: Any) -> Any:
        """Carry out a command, and return its result."""
        self._number += 1
        await self._socket.send(json.dumps({"id": self._number, "type": command, **arguments}))
        answer = await self._receive()
        if not answer.get("success"):
            raise RefusedCommandError(f"Home Assistant refuses {command}: {answer.get('error')}")
        return answer["result"]

    async def _receive(self) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(await self._socket.recv())
        return found


def _moment(seconds: int) -> str:
    return dt.datetime.fromtimestamp(seconds, dt.UTC).isoformat()
