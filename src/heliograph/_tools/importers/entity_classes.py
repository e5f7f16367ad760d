# SPDX-License-Identifier: Apache-2.0
"""Converts the entity classes of Home Assistant and ESPHome to a mapping's quantity and kind."""

from __future__ import annotations

from typing import Final

from heliograph.modboss._schemas.value_types import QUANTITY_NAMES
lazy from heliograph._tools.importers.configured_devices import Collected
lazy from heliograph._tools.importers.foreign_yaml import YamlMapping

# Entity key -> (mapping option, translation of its values). Later keys take precedence.
_CLASSES: Final = {
    "device_class": ("quantity", {name: name for name in QUANTITY_NAMES}),
    "state_class": (
        "kind",
        {
            "measurement": "measurement",
            "measurement_angle": "measurement",
            "total": "total",
            "total_increasing": "total_increasing",
        },
    ),
    "entity_category": ("kind", {"config": "setting", "diagnostic": "diagnostic"}),
}
_IRRELEVANT_CLASSES: Final = {"", "none", "enum", "switch", "outlet"}
"""Classes that add nothing to what a mapping's codec implies."""


def class_options(entity: YamlMapping, name: str, device: Collected) -> dict[str, str]:
    """Return an entity's `quantity` and `kind`, and report the classes that have no equivalent."""
    options: dict[str, str] = {}
    for key, (option, values) in _CLASSES.items():
        declared = str(entity.get(key)).lower()
        if declared in values:
            # A diagnostic total must remain a total; otherwise, its statistics would be lost.
            if not options.get(option, "").startswith("total"):
                options[option] = values[declared]
        elif declared not in _IRRELEVANT_CLASSES:
            item = f"{name}: {key} is {entity[key]}"
            device.skip_item(entity.line_of(key), item, f"device files have no such `{option}`")
    return options
