# SPDX-License-Identifier: Apache-2.0
"""Turns off the parts of a configuration that would write, serve or export wrong values.

Such a mistake doesn't keep the gateway from starting, because the other devices would go unpolled
and no lease could end. For the same reason, a device that is turned off stays in the configuration.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from heliograph import modboss
from heliograph._util.scalars import digits
from heliograph.apps.gateway._config.alarm_limits import TOLERATED_TEXTS, ambiguous_names
from heliograph.apps.gateway._config.gateway_config import (
    MAX_BITS,
    DeviceConfig,
    GatewayConfig,
    Serve,
    WriteRule,
    differing_options,
)
from heliograph.apps.gateway._meter_registers import assumed_phase_prefix, meter, standard_unit
from heliograph.catalog._units import conversion
from heliograph.modboss._object_types import REGISTERS
from heliograph.modboss._schemas.schema import tolerated_ambiguities
from heliograph.modboss.profiles import named_schema

_MAX_FAULTS_SHOWN: Final = 5


def disable_mistakes(config: GatewayConfig) -> GatewayConfig:
    """Return the configuration without its incorrect parts, which its `mistakes` then lists."""
    devices = dict(config.devices)
    for name, device in devices.items():
        if faults := tolerated_ambiguities(device.schema):
            listing = ". ".join(map(str, faults[:_MAX_FAULTS_SHOWN]))
            reason = f"its schema is ambiguous: {listing}"
            devices[name] = _disable_device(device, reason)
    devices |= _disable_tls_conflicts(devices)
    devices |= _disable_copies(devices)

    mistakes: dict[str, str] = {}
    for name, device in devices.items():
        key = f"devices.{name}"
        if device.disabled:
            mistakes[key] = device.disabled
            continue
        for mapping in _find_oversized_bits(device):
            mistakes[f"{key}.schema.{mapping}"] = (
                f"{mapping} of {name} has more than {MAX_BITS} bits, so it is not exported; split "
                "it into several mappings, or omit it from the groups' `names`"
            )
        for mapping in device.limits:
            if problem := next(_check_alarm(device, mapping), None):
                mistakes[f"{key}.alarms.{mapping}"] = f"{mapping} of {name} {problem}"
        disabled_rules = {}
        for mapping, rule in device.writes.items():
            if problem := _check_timer(device, mapping, rule):
                text = f"{mapping} of {name} can't be written, because its `timer` {problem}"
                mistakes[f"{key}.writes.{mapping}"] = disabled_rules[mapping] = text
        writes = {
            mapping: rule
            for mapping, rule in device.writes.items()
            if mapping not in disabled_rules
        }
        served = []
        for serve in device.serve:
            if problem := _check_meter(device, serve):
                text = f"no meter is emulated at {serve.listen}, because {problem}"
                mistakes[f"{key}.serve.{serve.listen}"] = text
            else:
                permitted = tuple(mapping for mapping in serve.writes if mapping in writes)
                served.append(replace(serve, writes=permitted))
        devices[name] = replace(
            device, writes=writes, disabled_rules=disabled_rules, serve=tuple(served)
        )
    return replace(config, devices=devices, mistakes=mistakes)


# -- Devices --------------------------------------------------------------------------------------


def _disable_device(device: DeviceConfig, reason: str) -> DeviceConfig:
    text = device.disabled or f"{device.name} is turned off, because {reason}"
    rules = dict.fromkeys([*device.writes, *device.disabled_rules], text)
    return replace(device, disabled=text, disabled_rules=rules, writes={}, serve=(), limits={})


def _disable_tls_conflicts(devices: Mapping[str, DeviceConfig]) -> dict[str, DeviceConfig]:
    """Return the devices that would get the TLS settings of another one on their connection."""
    disabled = {}
    first_by_place: dict[str, DeviceConfig] = {}
    for name, device in sorted(devices.items()):  # the order in which a gateway connects them
        first = first_by_place.setdefault(device.transport.place, device)
        uses_tls = any(isinstance(user.transport, modboss.Tls) for user in (first, device))
        if uses_tls and (options := differing_options(first.transport, device.transport)):
            reason = (
                f"it shares a connection with {first.name}, whose address differs in "
                f"{', '.join(options)}; use the same settings for both"
            )
            # It must not open the connection with its own settings, even if it is added first.
            disabled[name] = _disable_device(replace(device, transport=first.transport), reason)
    return disabled


def _disable_copies(devices: Mapping[str, DeviceConfig]) -> dict[str, DeviceConfig]:
    """Return the repeated devices, as after copying an entry without changing its unit ID.

    Other schemas or values at the same unit are fine, since an inverter may also respond for its
    battery, and a meter may have a channel for each tenant.
    """
    disabled = {}
    originals: dict[object, str] = {}
    for name, device in devices.items():
        if device.disabled:
            continue
        values = frozenset(device.polled_names())
        identity = (device.transport.place, device.unit, device.place, values)
        if (original := originals.setdefault(identity, name)) != name:
            reason = (
                f"it has the same address, unit, schema and values as {original}; correct the "
                "address or the unit, or merge the two"
            )
            disabled[name] = _disable_device(device, reason)
    return disabled


def _find_oversized_bits(device: DeviceConfig) -> Iterator[str]:
    """Yield the names of the polled `bits` mappings that are too long to export."""
    for name in device.polled_names():
        mapping = device.schema.mappings[name]
        bit_count = mapping.address_count * (16 if mapping.object_type in REGISTERS else 1)
        if mapping.codec_name == "bits" and bit_count > MAX_BITS:
            yield name


# -- Alarms ---------------------------------------------------------------------------------------


def _check_alarm(device: DeviceConfig, name: str) -> Iterator[str]:
    """Yield the reasons why a value's limits don't work."""
    mapping = device.schema.mappings[name]
    limits = device.limits[name]
    if not any(group.names is None or name in group.names for group in device.groups):
        yield "is not polled, so its limit never raises an alarm; add it to a group's `names`"
    if mapping.codec_name.partition("[")[0] in TOLERATED_TEXTS:
        yield "is a string, so its limit never raises an alarm; remove it"
    ignore = device.ignore.get(name, mapping.ignore)
    if limits.above is not None and ignore.above is not None and limits.above >= ignore.above:
        yield _describe_filtered_limit("above", limits.above, ignore.above)
    if limits.below is not None and ignore.below is not None and limits.below <= ignore.below:
        yield _describe_filtered_limit("below", limits.below, ignore.below)
    for label in ambiguous_names(mapping, limits):
        yield (
            f"has the name {label!r} on both sides of its limit, so that name always raises the "
            "alarm; use distinct names, or change the limit"
        )


def _describe_filtered_limit(side: str, limit: float, filter_limit: float) -> str:
    return (
        f"is ignored {side} {digits(filter_limit)}, so it never raises its alarm {side} "
        f"{digits(limit)}; change the alarm limit or `ignore`"
    )


# -- Emulated meters ------------------------------------------------------------------------------


def _check_meter(device: DeviceConfig, serve: Serve) -> str | None:
    """Return why an emulated meter would serve numbers that its device has not measured."""
    if serve.meter is None:
        return None
    units = {name: device.schema.mappings[name].unit for name in device.polled_names()}
    if names := meter(serve.meter, device.name).unconvertible_names(units):
        listing = ", ".join(
            f"{name} has {units[name] or 'none'} instead of {standard_unit(name)}" for name in names
        )
        return f"the units of {device.name} can't be converted: {listing}; set `unit` and `scale`"
    # A profile only omits the phase from `voltage` if its device has a single one.
    is_profile = device.place != "sunspec" and not device.content and named_schema(device.place)
    if (prefix := assumed_phase_prefix(units)) is not None and not is_profile:
        return (
            f"{device.name} may have one phase or three; for one, also poll its power as "
            f"{prefix}active_power_l1, with `add: [{prefix}active_power]` and the same `unit`, and "
            f"for three, name its values by phase, such as {prefix}voltage_l1"
        )
    return None


# -- Timers ---------------------------------------------------------------------------------------


def _check_timer(device: DeviceConfig, name: str, rule: WriteRule) -> str | None:
    """Return why a rule's timer wouldn't end the lease after `for`."""
    timer = device.schema.mappings.get(rule.timer or "")
    if timer is None or rule.lease is None:  # a SunSpec point is discovered later
        return None
    if timer.name == name:
        return "is the value itself; name another mapping"
    if conversion(timer.unit or "s", "s") not in {None, 1}:
        return (
            f"has the unit {timer.unit!r}, but is written in seconds; use `scale` to map it in "
            "seconds"
        )
    if problem := _find_timer_problem(device, timer.name, rule.lease):
        return f"can't hold {digits(rule.lease)} s: {problem}; change `for` or `timer`"
    return None


def _find_timer_problem(device: DeviceConfig, name: str, lease_s: float) -> str | None:
    """Return what goes wrong when a lease's duration is written to the timer `name`."""
    timer = device.schema.mappings[name]
    seconds = round(lease_s)
    try:
        modboss.encode(device.schema, {name: seconds})
    except Exception:  # noqa: BLE001 - a user's codec can raise anything
        return "that is out of range"
    try:
        stored_s = float(timer.decode(timer.encode(seconds)))
    except Exception:  # noqa: BLE001 - the codec of a write-only timer may be unable to decode
        stored_s = seconds
    if not stored_s:
        return "it would be set to 0, which stops it"
    if round(stored_s) < seconds:
        return f"it would expire after {digits(stored_s)} s"
    return None
