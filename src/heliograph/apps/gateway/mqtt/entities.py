# SPDX-License-Identifier: Apache-2.0
"""Maps values to Home Assistant entities: platform, device class, unit, range and step.

Only the device classes and units of version 2024.12 are used, because it rejects entities with
others. See https://www.home-assistant.io/integrations/mqtt/#mqtt-discovery.
"""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from heliograph.apps.gateway.config.alarm_limits import labels
from heliograph.modboss.importing.cells import ucum
from heliograph.modboss.profiles.vocabulary import meaning

if TYPE_CHECKING:
    from collections.abc import Iterator

    from heliograph.apps.gateway.config.gateway_config import DeviceConfig, WriteRule
    from heliograph.modboss import Mapping


class _Unit(NamedTuple):
    """A unit in Home Assistant's notation, and the matching device class."""

    name: str | None
    device_class: str | None = None
    decimals: int = 2
    """The display precision. Devices report floats with many more digits."""
    factor: float = 1
    """The conversion factor, if Home Assistant doesn't accept the original unit for this class."""


_UNITS: Final = {
    "W": _Unit("W", "power", 0),
    "kW": _Unit("kW", "power"),
    "MW": _Unit("kW", "power", 0, 1000),
    "W.h": _Unit("Wh", "energy", 0),
    "kW.h": _Unit("kWh", "energy"),
    "MW.h": _Unit("MWh", "energy"),
    "GW.h": _Unit("GWh", "energy"),
    "MJ": _Unit("MJ", "energy"),
    "GJ": _Unit("GJ", "energy"),
    "V": _Unit("V", "voltage", 1),
    "mV": _Unit("mV", "voltage"),
    "A": _Unit("A", "current"),
    "mA": _Unit("mA", "current"),
    "V.A": _Unit("VA", "apparent_power", 0),
    "kV.A": _Unit("kVA"),
    "var": _Unit("var", "reactive_power", 0),
    "kvar": _Unit("kvar"),
    "var.h": _Unit("varh", None, 0),
    "kvar.h": _Unit("kvarh"),
    "Hz": _Unit("Hz", "frequency"),
    "kHz": _Unit("kHz", "frequency"),
    "Cel": _Unit("°C", "temperature", 1),
    "[degF]": _Unit("°F", "temperature", 1),
    "K": _Unit("K", "temperature", 1),
    "Pa": _Unit("Pa", "pressure"),
    "hPa": _Unit("hPa", "pressure"),
    "kPa": _Unit("kPa", "pressure"),
    "bar": _Unit("bar", "pressure"),
    "mbar": _Unit("mbar", "pressure"),
    "m3/h": _Unit("m³/h", "volume_flow_rate"),
    "l/min": _Unit("L/min", "volume_flow_rate"),
    "l/h": _Unit("L/min", "volume_flow_rate", 2, 1 / 60),
    "l/s": _Unit("L/min", "volume_flow_rate", 1, 60),
    "m3": _Unit("m³", "volume"),
    "L": _Unit("L", "volume"),
    "l": _Unit("L", "volume"),
    "g": _Unit("g", "weight"),
    "kg": _Unit("kg", "weight"),
    "m/s": _Unit("m/s", "speed"),
    "km/h": _Unit("km/h", "speed"),
    "mm": _Unit("mm", "distance"),
    "cm": _Unit("cm", "distance"),
    "m": _Unit("m", "distance"),
    "km": _Unit("km", "distance"),
    "ms": _Unit("ms", "duration"),
    "s": _Unit("s", "duration"),
    "min": _Unit("min", "duration"),
    "h": _Unit("h", "duration"),
    "d": _Unit("d", "duration"),
    "W/m2": _Unit("W/m²", "irradiance", 0),
    "lx": _Unit("lx", "illuminance", 0),
    "[ppm]": _Unit("ppm"),
    "Ohm": _Unit("Ω"),
    "deg": _Unit("°"),
    "1": _Unit(None),
}
"""Keyed by UCUM code. Other units are passed through, without a device class."""
_DEFAULT_MINIMUM: Final = -(2**31)
_DEFAULT_MAXIMUM: Final = 2**32
"""The range of a number that neither the gateway file nor the device file limits."""
_MIN_STEP: Final = 0.001
"""The smallest step that Home Assistant accepts."""
_MAX_STATE_CHARS: Final = 255
"""The longest state that Home Assistant accepts, in characters."""
_TOTAL_CLASSES: Final = frozenset({"energy", "volume"})
"""The device classes of meter totals. The contents of a battery or tank have separate classes."""
_RESETTING_NAMES: Final = re.compile(r"(^|_)(today|daily|day|week|month|year)(_|$)")
"""Matches the names of counters that reset periodically."""
_STORAGE_NAMES: Final = re.compile(
    r"(^|_)(left|stored|storage|remaining|available|capacity|content|level|reserve)(_|$)"
)
_TIMESTAMP_CODECS: Final = frozenset({"date", "datetime", "timestamp"})
"""The codecs whose values are published as seconds since the epoch."""
_ALARM_NAMES: Final = re.compile(r"(^|_)(alarm|error|fault|fail|failure|warning|problem)s?(_|$)")
_SERIES: Final = re.compile(r"\.get\((\"(?:[^\"\\]|\\.)*\")\)")


def series_of(part: dict[str, Any]) -> str | None:
    """Return the series that an entity displays, or None if the entity is being removed."""
    found = _SERIES.search(part.get("value_template", ""))
    return None if found is None else json.loads(found[1])


def entities(
    device: DeviceConfig, mapping: Mapping | None, series: str, value: Any, unit: str | None
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the name and configuration of a value's entity, plus one for each named bit.

    Args:
        device: The device's configuration.
        mapping: The value's mapping, if known.
        series: The value's name. For a part of a mapping, it starts with the mapping's name.
        value: The last known value.
        unit: The value's unit, if any.
    """
    rule = device.writes.get(series)
    if isinstance(value, frozenset):
        yield series, {"p": "sensor", "value_template": _text_template(series)}
        if mapping is not None:
            alarms = series in device.limits or getattr(mapping.codec, "alarms", False)
            for label in labels(mapping):
                yield f"{series}.{label}", _bit_entity(series, label, alarm=alarms)
    elif isinstance(value, str):
        yield series, _string_entity(mapping, series, rule)
    elif isinstance(value, bool) or _is_bit(mapping):
        yield series, _boolean_entity(series, rule)
    elif rule is None and mapping is not None and mapping.codec_name in _TIMESTAMP_CODECS:
        template = _value_template(series, "x | as_datetime")
        yield series, {"p": "sensor", "value_template": template, "device_class": "timestamp"}
    elif rule is None:
        yield series, _sensor_entity(device, mapping, series, value, unit)
    else:
        yield series, _number_entity(mapping, series, value, unit, rule)


def _is_bit(mapping: Mapping | None) -> bool:
    """Return whether a mapping is a single coil or discrete input, which is 0 or 1 by default."""
    return (
        mapping is not None
        and mapping.object_type in {"coil", "discrete_input"}
        and mapping.address_count == 1
    )


def _value_template(series: str, expression: str, part: str = "value_json['values']") -> str:
    """Build a template that evaluates `expression` with the value as `x`, or none if missing."""
    found = f"{part}.get({json.dumps(series)})"
    return f"{{% set x = {found} %}}{{{{ none if x is none else {expression} }}}}"


def _text_template(series: str) -> str:
    return _value_template(
        series, f"x if x | length <= {_MAX_STATE_CHARS} else x[:{_MAX_STATE_CHARS - 1}] ~ '…'"
    )


def _bit_entity(series: str, label: str, *, alarm: bool) -> dict[str, Any]:
    template = _value_template(
        series, f"'ON' if {json.dumps(label)} in x else 'OFF'", "value_json.get('bits', {})"
    )
    return {
        "p": "binary_sensor",
        "value_template": template,
        "entity_category": "diagnostic",  # some devices have a hundred
        **({"device_class": "problem"} if alarm or _ALARM_NAMES.search(series) else {}),
    }


def _boolean_entity(series: str, rule: WriteRule | None) -> dict[str, Any]:
    if rule is None:
        return {
            "p": "binary_sensor",
            "value_template": _value_template(series, "'ON' if x else 'OFF'"),
        }
    template = _value_template(series, "'true' if x else 'false'")
    return {"p": "switch", "value_template": template, "payload_on": "true", "payload_off": "false"}


def _string_entity(mapping: Mapping | None, series: str, rule: WriteRule | None) -> dict[str, Any]:
    if rule is None:
        return {"p": "sensor", "value_template": _text_template(series)}
    if options := () if mapping is None else labels(mapping):
        # An unnamed state is not a valid option, so Home Assistant would keep the previous one.
        template = _value_template(series, f"x if x in {json.dumps(options)} else none")
        return {"p": "select", "options": [*options], "value_template": template}
    # A text entity would display `none` as the string "None".
    template = _text_template(series).replace("none if x is none", "'unknown' if x is none")
    max_chars = (
        _MAX_STATE_CHARS if mapping is None else min(_MAX_STATE_CHARS, 2 * mapping.address_count)
    )
    return {"p": "text", "value_template": template, "max": max_chars}


def _unit(unit: str | None) -> _Unit:
    """Look up a unit by its UCUM code or its display notation."""
    if unit is None:
        return _Unit(None)
    return _UNITS.get(unit) or _UNITS.get(ucum(unit) or "") or _Unit(unit)


def _sensor_entity(
    device: DeviceConfig, mapping: Mapping | None, series: str, value: float, unit: str | None
) -> dict[str, Any]:
    """Build the configuration of a read-only numeric sensor."""
    known_meaning, found = meaning(series), _unit(unit)
    quantity = "" if known_meaning is None else known_meaning.quantity
    display_unit, device_class, decimals, factor = found
    ignored = device.ignore.get(series, None if mapping is None else mapping.ignore)
    counts = ignored is not None and bool(ignored.counter)
    state_class = "total_increasing" if counts else "measurement"
    if quantity in {"charge", "health"} and unit == "1":
        # Display the ratio as a percentage.
        display_unit, factor, decimals = "%", 100, 1
        device_class = "battery" if quantity == "charge" else None
    elif quantity == "power_factor":
        device_class = "power_factor"
    elif device_class in _TOTAL_CLASSES:
        if counts or quantity.startswith("energy") or _RESETTING_NAMES.search(series):
            state_class = "total_increasing"
        elif _STORAGE_NAMES.search(series):
            device_class = f"{device_class}_storage"
        else:
            state_class = "total"  # a decrease must not be taken for a meter reset
    expression = "x" if factor == 1 else f"(x * {factor!r}) | round({decimals})"
    return {
        "p": "sensor",
        "value_template": _value_template(series, expression),
        "suggested_display_precision": 0 if factor == 1 and type(value) is int else decimals,
        "state_class": state_class,
        **({} if display_unit is None else {"unit_of_measurement": display_unit}),
        **({} if device_class is None else {"device_class": device_class}),
    }


def _number_entity(
    mapping: Mapping | None, series: str, value: float, unit: str | None, rule: WriteRule
) -> dict[str, Any]:
    """Build the configuration of a writable number, limited by its rule and its registers."""
    limits = getattr(None if mapping is None else mapping.codec, "limits", lambda: None)()
    minimum, maximum, step = limits or (None, None, None)
    lowest = max(
        (each for each in (minimum, rule.minimum) if each is not None), default=_DEFAULT_MINIMUM
    )
    highest = min(
        (each for each in (maximum, rule.maximum) if each is not None), default=_DEFAULT_MAXIMUM
    )
    found = _unit(unit)
    display_unit = found if found.factor == 1 else _Unit(unit)  # writes use the device's own unit
    return {
        "p": "number",
        "value_template": _value_template(series, f"x if {lowest!r} <= x <= {highest!r} else none"),
        "min": lowest,
        "max": highest,
        "step": max(_MIN_STEP, step or (1 if type(value) is int else 0.01)),
        "mode": "box",
        **({} if display_unit.name is None else {"unit_of_measurement": display_unit.name}),
        **(
            {} if display_unit.device_class is None else {"device_class": display_unit.device_class}
        ),
    }


def has_running_sum(part: dict[str, Any]) -> bool:
    """Return whether Home Assistant keeps a running sum for an entity."""
    return part.get("state_class") in {"total", "total_increasing"}
