# SPDX-License-Identifier: Apache-2.0
"""Keeps released modules importable under their former names.

Each package in the table calls `register(__name__)` at the end of its `__init__.py`. Python imports
a package before it looks for a submodule, so this needs no import hook.
"""

from __future__ import annotations

import sys
from importlib import import_module
from types import ModuleType
from typing import Final

# For each package, its former submodules and their current locations. None marks a subpackage that
# exported no names. An empty module stands in for it, so that its successor still loads on demand.
MODULE_ALIASES: Final[dict[str, dict[str, str | None]]] = {
    "heliograph.apps": {"verdict": None},
    "heliograph.otel": {"libraries": None, "libraries.prometheus": None},
    "heliograph.partisan.protocol": {
        "broadcasting": ".broadcast_handlers",
        "counting": ".counter_changes",
        "delivery": ".streams_by_peer",
        "detecting": ".failure_detection_driver",
        "detection": ".failure_detection",
        "identity": ".heliograph_marks",
        "overlaid": ".overlay_core",
        "partners": ".peers",
        "remote": ".monitors_and_calls",
        "states": ".node_states",
        "streams": ".acknowledged_messages",
        "trees": ".broadcast_trees",
    },
    "heliograph.partisan.protocol.overlay": {"chance": ".sampling", "past": ".history"},
    "heliograph.partisan.wire": {
        "decode": "heliograph.erlang.decode",
        "encode": "heliograph.erlang.encode",
        "frames": "heliograph.erlang.frames",
        "limits": "heliograph.erlang.limits",
        "order": "heliograph.erlang.order",
        "shapes": ".messages",
        "terms": "heliograph.erlang.terms",
        "text": "heliograph.erlang.text",
    },
}


def register(package: str) -> None:
    """Make the former submodules of `package` importable."""
    for submodule, current in MODULE_ALIASES[package].items():
        former = f"{package}.{submodule}"
        module = ModuleType(former) if current is None else import_module(current, package)
        sys.modules[former] = module
        parent, _, attribute = former.rpartition(".")
        # An exported name takes precedence: `wire.decode` is also a function.
        vars(sys.modules[parent]).setdefault(attribute, module)
