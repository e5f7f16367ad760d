# SPDX-License-Identifier: Apache-2.0
"""Builds sample data in the format of a gateway's `/state`, and serves it with the real page."""

from __future__ import annotations

import json
import math
import random
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from heliograph.apps._http.asgi_server import HttpServer, in_thread
from heliograph.apps.gateway._page.gateway_page import files
from heliograph.web._asgi import Application
from heliograph.web._routes import HEADERS, Response, WebRequest

SLOW_LINE_PROBLEM = (
    "31% of the readings were skipped in the last minute; increase `every` for its devices"
)
MINUTE_MS = 60_000
CURVE_STEP_MS = 5 * MINUTE_MS
CURVE_POINTS = 72
# Each hall's device type, and the name, unit, typical value and alarm limit of its main value.
HALLS = {
    "boiler house": ("boiler", "flow_temp", "Cel", 68.0, 80.0),
    "cold store": ("chiller", "outlet_temp", "Cel", 2.4, 6.0),
    "filling": ("filler", "pressure", "bar", 7.3, 9.0),
    "energy": ("meter", "power", "kW", 41.0, None),
}


def _random_curve(rng: random.Random, base: float) -> list[float]:
    """Return six hours of points that fluctuate around `base`."""
    phase = rng.random() * 6
    walk = 0.0
    points = []
    for index in range(CURVE_POINTS):
        walk = 0.9 * walk + rng.gauss(0, 0.01)
        points.append(round(base * (1 + 0.02 * math.sin(index / 11 + phase) + walk), 2))
    return points


def _sample_device(number: int, hall: str, rng: random.Random) -> dict[str, Any]:
    """Return a responsive device with four values."""
    kind, name, unit, base, above = HALLS[hall]
    main = {"name": name, "unit": unit, "curve": _random_curve(rng, base)}
    load = {"name": "load", "unit": "%", "curve": _random_curve(rng, 55)}
    running = {
        "name": "running",
        "unit": "",
        "curve": [float(rng.random() > 0.1)] * 40 + [1.0] * 32,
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
        "age": round(rng.random() * 2, 1),
        "requests": 30,
        "failed": 0,
        "p95": 14,
        "values": values,
    }


def make_unresponsive(
    device: dict[str, Any], now: int, minutes: int, state: str = "failing"
) -> None:
    """Change a device so that it has not responded for `minutes` before `now`, in milliseconds."""
    device |= {
        "state": state,
        "since": now - minutes * MINUTE_MS,
        "age": minutes * 60,
        "failed": 30,
    }
    device["failure"] = "no response within 3 s"
    device["tries"] = [
        {
            "at": now - 9000 + 3050 * index,
            "asked": "5 input registers from 0",
            "took": 3000,
            "said": "no response",
        }
        for index in range(3)
    ]
    for value in device["values"]:
        if value["curve"]:
            value["curve"][-minutes // 5 :] = [None] * -(-minutes // 5)


def sample_plant(count: int, *, trouble: bool = False) -> dict[str, Any]:
    """Return a plant with `count` devices. With `trouble`, it has one problem of each kind."""
    rng = random.Random(7)
    now = int(time.time() * 1000)
    halls = list(HALLS)
    devices = [
        _sample_device(number + 1, halls[number * 4 // count], rng) for number in range(count)
    ]
    lines = [
        {
            "address": f"10.0.4.{11 + index}:502",
            "requests": 30 * count // 4,
            "failed": 0,
            "p95": 17,
            "devices": sum(device["group"] == hall for device in devices),
            "busy": 0.08,
        }
        for index, hall in enumerate(halls)
    ]
    state: dict[str, Any] = {
        "now": now,
        "gateway": "g1",
        "version": "0.2.0",
        "since": now - 9 * 60 * MINUTE_MS,
        "name": "dairy north",
        "open_to": "anyone who has its token",
        "devices": devices,
        "lines": lines,
        "curves": {"every": CURVE_STEP_MS, "since": now - 9 * 60 * MINUTE_MS},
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
                "at": now - 18 * MINUTE_MS,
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
        _add_problems(state)
    return state


def with_cluster(state: dict[str, Any]) -> dict[str, Any]:
    """Share a plant among three gateways. The second is down, and nobody polls its device yet."""
    first, *others = state["devices"]
    first |= {"state": "elsewhere", "by": None}
    for number, device in enumerate(others):
        device["by"] = "g3@hall" if number % 2 else "g1@hall"
    gateways = [
        {"name": "g1@hall", "state": "here", "devices": len(others[::2])},
        {"name": "g2@hall", "state": "gone", "since": state["now"], "took": [first["name"]]},
        {"name": "g3@hall", "state": "running", "devices": len(others[1::2])},
    ]
    for row in (*state["sending"], *state["clients"], *state["writes"]):
        row["gateway"] = "g1@hall"
    return {**state, "gateways": gateways, "story": {"text": "g2 was killed.", "done": 0.5}}


def _add_problems(state: dict[str, Any]) -> None:
    """Add an alarm, an unresponsive device, a missing value, a slow line and a backlog."""
    now = state["now"]
    devices = state["devices"]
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
            "since": now - 14 * MINUTE_MS,
        }
    ]
    make_unresponsive(devices[len(devices) // 2 - 1], now, 69)
    lost = devices[-1]["values"][1]
    lost |= {
        "value": None,
        "missing": "the device reports that it has no value",
        "since": now - 26 * MINUTE_MS,
    }
    state["lines"][2] |= {"busy": 0.97, "p95": 840, "problem": SLOW_LINE_PROBLEM}
    state["sending"][0] |= {
        "away": now - 42 * MINUTE_MS,
        "error": "connection refused",
        "waiting": 41_200,
        "room": "29 days",
    }


@contextmanager
def serve_plant(state: dict[str, Any], port: int = 0) -> Iterator[str]:
    """Serve the gateway's page with `state`, which may change meanwhile, and yield its URL."""

    def json_response(data: object) -> Response:
        return Response(json.dumps(data).encode(), "application/json", 200, HEADERS)

    def without(row: dict[str, Any], *keys: str) -> dict[str, Any]:
        return {key: value for key, value in row.items() if key not in keys}

    def get_state(_: WebRequest) -> Response:
        if state.get("story", {}).get("ended"):  # the demo's gateways have stopped
            return json_response({"story": state["story"]})
        devices = [
            {
                **without(device, "tries"),
                "values": [without(value, "curve") for value in device["values"]],
            }
            for device in state["devices"]
        ]
        return json_response({**state, "devices": devices})

    def get_curves(_: WebRequest) -> Response:
        curves = {
            device["name"]: {value["name"]: value["curve"] for value in device["values"]}
            for device in state["devices"]
        }
        return json_response({**state["curves"], "curves": curves})

    def get_device(request: WebRequest) -> Response:
        name = request.query["name"]
        device = next(device for device in state["devices"] if device["name"] == name)
        values = [
            value if value["curve"] else without(value, "curve") for value in device["values"]
        ]
        return json_response({**device, "values": values})

    routes = {
        **files(),
        "state": get_state,
        "curves": get_curves,
        "device": get_device,
    }
    server = HttpServer(Application(routes), "127.0.0.1", port)
    with in_thread(server, "plant"):
        yield f"http://127.0.0.1:{server.port}/"
