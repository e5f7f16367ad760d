# SPDX-License-Identifier: Apache-2.0
"""Maps values to Home Assistant entities: platform, device class, unit, range and step.

Only the device classes and units of version 2024.12 are used, because it rejects entities with
others. See https://www.home-assistant.io/integrations/mqtt/#mqtt-discovery.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final, NamedTuple

from heliograph._tools.importers.cells import CASE_SENSITIVE_UNITS, ucum
from heliograph.apps.gateway._config.alarm_limits import labels
from heliograph.apps.gateway._config.gateway_config import DeviceConfig, WriteRule
from heliograph.apps.gateway._mqtt.device_classes import device_class
from heliograph.modboss._schemas.value_types import BOOLEAN_QUANTITIES
from heliograph.modboss.profiles._classification import METERED_QUANTITIES, classify
from heliograph.modboss.profiles._vocabulary import meaning
lazy from heliograph.modboss import Mapping


class _Unit(NamedTuple):
    """A unit in Home Assistant's notation."""

    name: str | None
    decimals: int = 2
    """The display precision. Devices report floats with many more digits."""
    factor: float = 1
    """The conversion factor, if Home Assistant doesn't accept the original unit for its class."""


_UNITS: Final = {
    "W": _Unit("W", 0),
    "MW": _Unit("kW", 0, 1000),
    "W.h": _Unit("Wh", 0),
    "kW.h": _Unit("kWh"),
    "MW.h": _Unit("MWh"),
    "GW.h": _Unit("GWh"),
    "V": _Unit("V", 1),
    "V.A": _Unit("VA", 0),
    "kV.A": _Unit("kVA"),
    "var": _Unit("var", 0),
    "var.h": _Unit("varh", 0),
    "kvar.h": _Unit("kvarh"),
    "Cel": _Unit("°C", 1),
    "[degF]": _Unit("°F", 1),
    "K": _Unit("K", 1),
    "m3/h": _Unit("m³/h"),
    "l/min": _Unit("L/min"),
    "l/h": _Unit("L/min", 2, 1 / 60),
    "l/s": _Unit("L/min", 1, 60),
    "m3": _Unit("m³"),
    "l": _Unit("L"),
    "W/m2": _Unit("W/m²", 0),
    "lx": _Unit("lx", 0),
    "[ppm]": _Unit("ppm"),
    "ug/m3": _Unit("µg/m³"),
    "Ohm": _Unit("Ω"),
    "deg": _Unit("°"),
    "{revolutions}/min": _Unit("rpm"),
    "1": _Unit(None),
    **{code: _Unit(code) for code in ("kW", "mV", "A", "mA", "kvar", "Hz", "Pa", "hPa", "kPa")},
    **{code: _Unit(code) for code in ("bar", "mbar", "kg", "mm", "cm", "m", "km", "m/s", "km/h")},
    **{code: _Unit(code) for code in ("ms", "s", "min", "h", "d")},
}
"""Keyed by UCUM code. Other units are passed through."""
_CONVERSIONS: Final = {
    ("apparent_power", "kVA"): _Unit("VA", 0, 1000),
    ("reactive_power", "kvar"): _Unit("var", 0, 1000),
    ("voltage", "kV"): _Unit("V", 0, 1000),
}
"""Conversions that preserve a declared `quantity` whose unit Home Assistant doesn't accept."""
_SUMMED_KINDS: Final = frozenset({"total", "total_increasing"})
_SUMMABLE_QUANTITIES: Final = METERED_QUANTITIES | {"distance", "duration", "weight"}
"""The guessed device classes that Home Assistant allows to have a running sum."""
_DEFAULT_MINIMUM: Final = -(2**31)
_DEFAULT_MAXIMUM: Final = 2**32
"""The range of a number that neither the gateway file nor the device file limits."""
_MIN_STEP: Final = 0.001
"""The smallest step that Home Assistant accepts."""
_MAX_STATE_CHARS: Final = 255
"""The longest state that Home Assistant accepts, in characters."""
_TIMESTAMP_CODECS: Final = frozenset({"date", "datetime", "timestamp"})
"""The codecs whose values are published as seconds since the epoch."""
_ALARM_NAMES: Final = re.compile(r"(^|_)(alarm|error|fault|fail|failure|warning|problem)s?(_|$)")
_SERIES: Final = re.compile(r"\.get\((\"(?:[^\"\\]|\\.)*\")\)")


def series_of(component: dict[str, Any]) -> str | None:
    """Return the series that an entity displays, or None if the entity is being removed."""
    match = _SERIES.search(component.get("value_template", ""))
    return None if match is None else json.loads(match[1])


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
    unit = _ucum_code(unit)
    if isinstance(value, frozenset):
        entity = {"p": "sensor", "value_template": _text_template(series)}
    elif isinstance(value, str):
        entity = _string_entity(mapping, series, rule)
    elif isinstance(value, bool) or _is_bit(mapping):
        entity = _boolean_entity(mapping, series, rule)
    elif rule is None and mapping is not None and mapping.codec_name in _TIMESTAMP_CODECS:
        template = _value_template(series, "x | as_datetime")
        entity = {"p": "sensor", "value_template": template, "device_class": "timestamp"}
    elif rule is None:
        entity = _sensor_entity(device, mapping, series, value, unit)
    else:
        entity = _number_entity(mapping, series, value, unit, rule)
    # Dashboards omit entities with a category, so only declared settings get one.
    if mapping is not None and mapping.kind == "setting":
        # Home Assistant rejects a sensor in the `config` category.
        entity["entity_category"] = "diagnostic" if "sensor" in entity["p"] else "config"
    elif classify(series, mapping, unit).kind == "diagnostic":
        entity["entity_category"] = "diagnostic"
    yield series, entity
    if isinstance(value, frozenset) and mapping is not None:
        alarms = series in device.limits or getattr(mapping.codec, "alarms", False)
        for label in labels(mapping):
            yield f"{series}.{label}", _bit_entity(series, label, alarm=alarms)


def _is_bit(mapping: Mapping | None) -> bool:
    """Return whether a mapping is a single coil or discrete input, which is 0 or 1 by default."""
    return (
        mapping is not None
        and mapping.object_type in {"coil", "discrete_input"}
        and mapping.address_count == 1
    )


def _value_template(series: str, expression: str, source: str = "value_json['values']") -> str:
    """Build a template that evaluates `expression` with the value as `x`, or none if missing."""
    lookup = f"{source}.get({json.dumps(series)})"
    return f"{{% set x = {lookup} %}}{{{{ none if x is none else {expression} }}}}"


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


def _boolean_entity(mapping: Mapping | None, series: str, rule: WriteRule | None) -> dict[str, Any]:
    if rule is None:
        quantity = None if mapping is None else mapping.quantity
        return {
            "p": "binary_sensor",
            "value_template": _value_template(series, "'ON' if x else 'OFF'"),
            **({"device_class": quantity} if quantity in BOOLEAN_QUANTITIES else {}),
        }
    template = _value_template(series, "'true' if x else 'false'")
    return {"p": "switch", "value_template": template, "payload_on": "true", "payload_off": "false"}


def _string_entity(mapping: Mapping | None, series: str, rule: WriteRule | None) -> dict[str, Any]:
    if rule is None:
        return {"p": "sensor", "value_template": _text_template(series)}
    options = () if mapping is None else labels(mapping)
    if options:
        # An unnamed state is not a valid option, so Home Assistant would keep the previous one.
        template = _value_template(series, f"x if x in {json.dumps(options)} else none")
        return {"p": "select", "options": [*options], "value_template": template}
    # A text entity would display `none` as the string "None".
    template = _text_template(series).replace("none if x is none", "'unknown' if x is none")
    max_chars = (
        _MAX_STATE_CHARS if mapping is None else min(_MAX_STATE_CHARS, 2 * mapping.address_count)
    )
    return {"p": "text", "value_template": template, "max": max_chars}


def _ucum_code(unit: str | None) -> str | None:
    """Return the UCUM code of a unit in any known spelling, or else the unit itself."""
    if unit is None or unit in CASE_SENSITIVE_UNITS or unit in _UNITS:
        return unit
    code = ucum(unit)
    return code if code in _UNITS else unit


def _unit(code: str | None) -> _Unit:
    return _UNITS.get(code or "") or _Unit(code)


def _sensor_entity(
    device: DeviceConfig, mapping: Mapping | None, series: str, value: float, unit: str | None
) -> dict[str, Any]:
    """Build the configuration of a read-only numeric sensor."""
    # The gateway file can override the device file's `counter`.
    if mapping is not None and series in device.ignore:
        mapping = replace(mapping, ignore=device.ignore[series])
    quantity, kind = classify(series, mapping, unit)
    converted = _unit(unit)
    standard = meaning(series)
    if unit == "1" and (quantity == "battery" or (standard and standard.quantity == "health")):
        converted = _Unit("%", 1, 100)
    elif mapping is not None:
        converted = _CONVERSIONS.get((mapping.quantity or "", converted.name or ""), converted)
    display_unit, decimals, factor = converted
    state_class = None if quantity in METERED_QUANTITIES else "measurement"
    if kind not in {"setting", "diagnostic"}:
        state_class = kind
    is_guessed = mapping is None or mapping.quantity is None
    if is_guessed and kind in _SUMMED_KINDS and quantity not in _SUMMABLE_QUANTITIES:
        quantity = None  # Home Assistant would log a warning about the combination
    expression = "x" if factor == 1 else f"(x * {factor!r}) | round({decimals})"
    return {
        "p": "sensor",
        "value_template": _value_template(series, expression),
        "suggested_display_precision": 0 if factor == 1 and type(value) is int else decimals,
        **({} if state_class is None else {"state_class": state_class}),
        **({} if display_unit is None else {"unit_of_measurement": display_unit}),
        **device_class(quantity, display_unit),
    }


def _number_entity(
    mapping: Mapping | None, series: str, value: float, unit: str | None, rule: WriteRule
) -> dict[str, Any]:
    """Build the configuration of a writable number, limited by its rule and its registers."""
    limits = getattr(None if mapping is None else mapping.codec, "limits", lambda: None)()
    minimum, maximum, step = limits or (None, None, None)
    lowest = max(
        (bound for bound in (minimum, rule.minimum) if bound is not None), default=_DEFAULT_MINIMUM
    )
    highest = min(
        (bound for bound in (maximum, rule.maximum) if bound is not None), default=_DEFAULT_MAXIMUM
    )
    converted = _unit(unit)
    # Writes use the device's unit, so it must not be converted.
    display_unit = converted if converted.factor == 1 else _Unit(unit)
    return {
        "p": "number",
        "value_template": _value_template(series, f"x if {lowest!r} <= x <= {highest!r} else none"),
        "min": lowest,
        "max": highest,
        "step": max(_MIN_STEP, step or (1 if type(value) is int else 0.01)),
        "mode": "box",
        **({} if display_unit.name is None else {"unit_of_measurement": display_unit.name}),
        **device_class(classify(series, mapping, unit).quantity, display_unit.name),
    }


def has_running_sum(component: dict[str, Any]) -> bool:
    """Return whether Home Assistant keeps a running sum for an entity."""
    return component.get("state_class") in _SUMMED_KINDS
