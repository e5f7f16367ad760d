# SPDX-License-Identifier: Apache-2.0
"""Tracks which of the optional components with a built-in catalog the process uses."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

COMPONENTS: Final = ("gateway", "hw", "modboss", "partisan")
"""The names of their catalogs, which are also the namespaces of their events."""
METRIC_NAMESPACES: Final = (*COMPONENTS, "modbus")

used_components: Final[set[str]] = set()
component_listeners: Final[list[Callable[[str], None]]] = []
"""Callbacks that receive the argument of each call to `use_component`."""


def use_component(name: str) -> None:
    """Have the running bridge, and all later ones, load a catalog. Its package calls this."""
    used_components.add(name)
    for notify in component_listeners.copy():
        notify(name)
