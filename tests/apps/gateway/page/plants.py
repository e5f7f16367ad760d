# SPDX-License-Identifier: Apache-2.0
"""Made-up plants, in the form in which a gateway gives them to its page."""

from __future__ import annotations

import json
import math
import random
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from heliograph.apps.asgi_server import HttpServer, in_thread
from heliograph.apps.gateway.page.gateway_page import files
from heliograph.web.asgi import application
from heliograph.web.routes import HEADERS, Response, WebRequest

SLOW = "31% of the readings were skipped in the last minute; increase `every` for its devices"
MINUTE = 60_000
EVERY = 5 * MINUTE
POINTS = 72
HALLS = {
    "boiler house": ("boiler", "flow_temp", "Cel", 68.0, 80.0),
    "cold store": ("chiller", "outlet_temp", "Cel", 2.4, 6.0),
    "filling": ("filler", "pressure", "bar", 7.3, 9.0),
    "energy": ("meter", "power", "kW", 41.0, None),
}


def curve(dice: random.Random, base: float) -> list[float]:
    """Six hours that go up and down around a value."""
    shift, walk, found = dice.random() * 6, 0.0, []
    for index in range(POINTS):
        walk = 0.9 * walk + dice.gauss(0, 0.01)
        found.append(round(base * (1 + 0.02 * math.sin(index / 11 + shift) + walk), 2))
    return found


def device(number: int, hall: str, dice: random.Random) -> dict[str, Any]:
    """A device that answers, with four values."""
    kind, name, unit, base, above = HALLS[hall]
    main = {"name": name, "unit": unit, "curve": curve(dice, base)}
    load = {"name": "load", "unit": "%", "curve": curve(dice, 55)}
    running = {
        "name": "running",
        "unit": "",
        "curve": [float(dice.random() > 0.1)] * 40 + [1.0] * 32,
    }
    values: list[dict[str, Any]] = [
        {**main, "value": main["curve"][-1], **({"above": above} if above else {})},
        {**load, "value": load["curve"][-1]},
        {**running, "value": True},
        {"name": "mode", "unit": "", "value": "AUTOMATIC", "curve": []},
    ]
    return {
        "name": f"{kind}-{number}",
        "group": hall,
        "schema": f"{kind}.yaml",
        "unit": number % 20 + 1,
        "line": f"10.0.4.{11 + list(HALLS).index(hall)}:502",
        "every": 2,
        "state": "ok",
        "by": "g1",
        "age": round(dice.random() * 2, 1),
        "requests": 30,
        "failed": 0,
        "p95": 14,
        "values": values,
    }


def fall_silent(each: dict[str, Any], now: int, minutes: int, state: str = "failing") -> None:
    """Let a device have given no answer for so long."""
    each |= {"state": state, "since": now - minutes * MINUTE, "age": minutes * 60, "failed": 30}
    each["failure"] = "no response within 3 s"
    each["tries"] = [
        {
            "at": now - 9000 + 3050 * index,
            "asked": "5 input registers from 0",
            "took": 3000,
            "said": "no response",
        }
        for index in range(3)
    ]
    for value in each["values"]:
        if value["curve"]:
            value["curve"][-minutes // 5 :] = [None] * -(-minutes // 5)


def plant(count: int, *, trouble: bool = False) -> dict[str, Any]:
    """A plant with so many devices; with `trouble`, one of each kind."""
    dice, now = random.Random(7), int(time.time() * 1000)
    halls = list(HALLS)
    devices = [device(number + 1, halls[number * 4 // count], dice) for number in range(count)]
    lines = [
        {
            "address": f"10.0.4.{11 + index}:502",
            "requests": 30 * count // 4,
            "failed": 0,
            "p95": 17,
            "devices": sum(each["group"] == hall for each in devices),
            "busy": 0.08,
        }
        for index, hall in enumerate(halls)
    ]
    state: dict[str, Any] = {
        "now": now,
        "gateway": "g1",
        "version": "0.2.0",
        "since": now - 9 * 60 * MINUTE,
        "name": "dairy north",
        "open_to": "localhost only",
        "devices": devices,
        "lines": lines,
        "curves": {"every": EVERY, "since": now - 9 * 60 * MINUTE},
        "alarms": [],
        "problems": [],
        "gateways": [{"name": "g1", "state": "here", "devices": count}],
        "clients": [
            {
                "gateway": "g1",
                "client": "10.0.4.90",
                "device": devices[-1]["name"],
                "listens": "10.0.4.5:1502",
                "as": "",
                "requests": 60,
                "memory": 0.98,
            }
        ],
        "writes": [
            {
                "at": now - 18 * MINUTE,
                "device": devices[0]["name"],
                "value": "set_point",
                "reason": "",
                "old": "74 °C",
                "new": "70 °C",
                "writer": "operator",
            }
        ],
        "sending": [
            {
                "gateway": "g1",
                "noun": "item",
                "to": "Collector",
                "address": "http://10.0.4.6:4318",
                "away": 0,
                "waiting": 0,
                "sent": 204_000,
            }
        ],
    }
    if trouble:
        _trouble(state)
    return state


def fleet(state: dict[str, Any]) -> dict[str, Any]:
    """Let three gateways share a plant. The second is gone, and its device is not read yet."""
    first, *others = state["devices"]
    first |= {"state": "elsewhere", "by": None}
    for number, each in enumerate(others):
        each["by"] = "g3@hall" if number % 2 else "g1@hall"
    gateways = [
        {"name": "g1@hall", "state": "here", "devices": len(others[::2])},
        {"name": "g2@hall", "state": "gone", "since": state["now"], "took": [first["name"]]},
        {"name": "g3@hall", "state": "running", "devices": len(others[1::2])},
    ]
    for each in (*state["sending"], *state["clients"], *state["writes"]):
        each["gateway"] = "g1@hall"
    return {**state, "gateways": gateways, "story": {"text": "g2 was killed.", "done": 0.5}}


def _trouble(state: dict[str, Any]) -> None:
    now, devices = state["now"], state["devices"]
    hot = devices[1]["values"][0]
    hot["curve"][-6:] = [74.0, 76.0, 78.0, 80.5, 81.2, 82.4]
    hot |= {"value": 82.4, "alarm": True}
    state["alarms"] = [
        {
            "device": devices[1]["name"],
            "value": hot["name"],
            "side": "above",
            "limit": 80,
            "now": 82.4,
            "unit": "Cel",
            "since": now - 14 * MINUTE,
        }
    ]
    fall_silent(devices[len(devices) // 2 - 1], now, 69)
    lost = devices[-1]["values"][1]
    lost |= {
        "value": None,
        "missing": "the device reports that it has no value",
        "since": now - 26 * MINUTE,
    }
    state["lines"][2] |= {"busy": 0.97, "p95": 840, "problem": SLOW}
    state["sending"][0] |= {
        "away": now - 42 * MINUTE,
        "error": "connection refused",
        "waiting": 41_200,
        "room": "29 days",
    }


@contextmanager
def served(state: dict[str, Any], port: int = 0) -> Iterator[str]:
    """Serve a plant and the gateway's real page; yield its address. It may change meanwhile."""

    def answered(data: object) -> Response:
        return Response(json.dumps(data).encode(), "application/json", 200, HEADERS)

    def without(each: dict[str, Any], *keys: str) -> dict[str, Any]:
        return {key: value for key, value in each.items() if key not in keys}

    def latest(_: WebRequest) -> Response:
        if state.get("story", {}).get("ended"):  # the demo's gateways have stopped
            return answered({"story": state["story"]})
        devices = [
            {
                **without(each, "tries"),
                "values": [without(value, "curve") for value in each["values"]],
            }
            for each in state["devices"]
        ]
        return answered({**state, "devices": devices})

    def curves(_: WebRequest) -> Response:
        found = {
            each["name"]: {value["name"]: value["curve"] for value in each["values"]}
            for each in state["devices"]
        }
        return answered({**state["curves"], "curves": found})

    def one(request: WebRequest) -> Response:
        name = request.query["name"]
        found = next(each for each in state["devices"] if each["name"] == name)
        values = [each if each["curve"] else without(each, "curve") for each in found["values"]]
        return answered({**found, "values": values})

    routes = {
        **files(),
        "state": latest,
        "curves": curves,
        "device": one,
    }
    server = HttpServer(application(routes), "127.0.0.1", port)
    with in_thread(server, "plant"):
        yield f"http://127.0.0.1:{server.port}/"
