# SPDX-License-Identifier: Apache-2.0
"""The `SunSpec` schema, whose register map is discovered from the device."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import Any, Final

from heliograph._util.public_classes import set_module
from heliograph.modboss._schemas.field import Field
from heliograph.modboss._schemas.mapping import Mapping
from heliograph.modboss._schemas.schema import Schema
from heliograph.modboss._schemas.settings import Connection, Settings
from heliograph.modboss.sunspec._models import SETTINGS, Point, Symbols, model, numbers
from heliograph.modboss.sunspec._point_names import REPEATED, all_names, units
from heliograph.modboss.sunspec._register_layout import Layout

_log: Final = logging.getLogger("heliograph.modboss")


@set_module("heliograph.modboss.sunspec")
class SunSpec(Schema):
    """The schema for SunSpec devices, whose register map is discovered at run time.

        async with AsyncDevice(SunSpec, Tcp("127.0.0.1", 1502)) as inverter:
            values = await inverter.read()
            values["active_power"]

    Its mappings list the names that a device might have. After the first read, the device's
    `schema` attribute lists the names that it actually has, with their addresses.

    A raw point such as `103.W` keeps the device's own sign convention.
    """

    _device_type: Callable[[type[Any]], type[Any]]
    """Returns the device class for this schema. Set by `sunspec_device`."""

    def __init_subclass__(cls) -> None:
        """Warn about fields, because a SunSpec device only reads the points that it discovers."""
        super().__init_subclass__()
        if any(isinstance(value, Field) for base in cls.__mro__ for value in vars(base).values()):
            _log.warning(
                "schema %s: its fields are ignored, because SunSpec can't be combined with other "
                "mappings; read them with a second Device on the same Link",
                cls.__name__,
            )


def _build_mapping(name: str, point: Point, unit: str | None, address: int = 0) -> Mapping:
    return Mapping(
        name=name,
        object_type="holding_register",
        starting_address=address,
        address_count=point.size,
        mode="rw" if point.writable else "r",
        gap_safe=True,
        codec=Symbols(point) if point.type.startswith(("enum", "bitfield")) else None,
        codec_name=point.type,
        unit=unit,
        description=point.label,
    )


def schema_of(layout: Layout) -> type[SunSpec]:
    """Build the schema for a discovered layout."""
    metaclass: Any = type(SunSpec)
    schema_type: Any = metaclass("sunspec", (SunSpec,), {})
    mappings = {}
    for name in dict.fromkeys([*layout.default_names, *layout.values]):
        place = layout.first(name)
        mappings[name] = _build_mapping(name, place.point, layout.unit(name), place.address)
    schema_type.mappings = frozendict(mappings)
    return schema_type  # type: ignore[no-any-return]  # the new class derives from SunSpec


_MAX_NAMED_REPEATS: Final = 8
"""Repeats of a group (half as many for a model) that a gateway file can name. A device may have
more."""


def _possible_mappings() -> dict[str, Mapping]:
    """Return all mappings that a device might have, so that files can be validated offline."""
    any_point = Point("", "sunspec", 1)
    mappings = {name: _build_mapping(name, any_point, units(name)) for name in all_names()}
    for number in numbers():
        definition = model(number)
        if definition is None or number in SETTINGS:
            continue
        models = [str(number)]
        if number in REPEATED:
            models += [f"{number}#{index}" for index in range(2, _MAX_NAMED_REPEATS // 2 + 1)]
        for key in models:
            mappings |= _build_point_mappings(key, definition.group.points[2:])
        for group in definition.group.groups:
            for index in range(1, _MAX_NAMED_REPEATS + 1):
                mappings |= _build_point_mappings(f"{number}.{group.name}.{index}", group.points)
    return mappings


def _build_point_mappings(prefix: str, points: Iterable[Point]) -> dict[str, Mapping]:
    return {
        f"{prefix}.{point.name}": _build_mapping(f"{prefix}.{point.name}", point, point.unit)
        for point in points
        if point.type not in {"pad", "sunssf", "count"}
    }


SunSpec.mappings = frozendict(_possible_mappings())
SunSpec.schema_name = "sunspec"
# SolarEdge inverters take several seconds to respond to some requests.
SunSpec.schema_settings = Settings(connection=Connection(timeout=5.0))
