# SPDX-License-Identifier: Apache-2.0
"""Finds settings that are valid by themselves, but have no effect in combination with others.

They only cause warnings. `_config.mistakes` handles the settings that would cause wrong values.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import combinations
from pathlib import Path
from typing import Final

from heliograph import modboss
from heliograph._util.hosts import is_loopback, split_address
from heliograph.apps.gateway._cluster.fingerprints import Listener, list_listeners
from heliograph.apps.gateway._config.alarm_limits import is_string, labels
from heliograph.apps.gateway._config.gateway_config import (
    REPEATS_ADVICE,
    DeviceConfig,
    GatewayConfig,
    Group,
    differing_options,
)
from heliograph.apps.gateway._config.settings import DISK_BUFFER, GROUP
from heliograph.apps.gateway._config.written_values import has_unwritable_type, is_composite
from heliograph.apps.gateway._export_settings import is_exported
from heliograph.apps.gateway._meter_registers import meter
from heliograph.apps.gateway._state_files import find_orphaned_state
from heliograph.modboss._object_types import REGISTERS
from heliograph.modboss._schemas.combined_values import CombinedCodec
lazy from heliograph.modboss import Mapping

_IMPLAUSIBLE_TIMEOUT_S: Final = 100.0
"""A response timeout of at least this many seconds was probably meant as milliseconds."""
_MQTT_BUFFER_KEYS: Final = frozenset({"directory", "size", "age"})
"""The keys of `disk_buffer` that also apply to the readings buffered for an MQTT broker."""
_NUMBER_CODEC: Final = re.compile(r"(u?int|float)[0-9]+")
_WILDCARD_HOSTS: Final = frozenset({"0.0.0.0", "::"})  # noqa: S104 - only compared, never bound


def warnings(config: GatewayConfig) -> list[str]:
    """Return a message for every setting that has no effect, or probably not the intended one.

    `heliograph gateway --check` and the gateway's log report this list.
    """
    return [
        *ineffective_settings(config),
        *_check_listen_addresses(config),
        *_check_tls_files(config),
    ]


def ineffective_settings(config: GatewayConfig) -> list[str]:
    """Return all warnings except those about ports and TLS files, which the doctor tries out."""
    messages = incomplete_meters(config)
    for device in config.devices.values():
        if device.disabled:
            continue
        messages += _check_filters(device)
        messages += _check_writes(device)
        messages += _check_repeats(config, device)
        messages += _check_allowed_clients(device)
        messages += _check_timeout(device)
        for group in device.groups:
            messages += _check_group(config, device, group)
    for devices in _group_by_connection(config):
        messages += _check_transports(devices)
        messages += _check_connection_timing(config, devices)
    messages += _check_export(config)
    messages += _check_other_sections(config)
    messages += _check_orphaned_state(config)
    return messages


# -- Devices --------------------------------------------------------------------------------------


def incomplete_meters(config: GatewayConfig) -> list[str]:
    """Warn about values that an emulated meter can't provide to its clients."""
    messages = []
    for name, device in config.devices.items():
        for serve in device.serve:
            if serve.meter is None:
                continue
            missing = meter(serve.meter, name).missing_values(device.polled_names()).optional
            if missing:
                messages.append(
                    f"clients at {serve.listen} get no {', '.join(missing)}: {name} has no such "
                    "values"
                )
    return messages


def _check_filters(device: DeviceConfig) -> Iterator[str]:
    read_names = {*device.polled_names(), *device.writes}  # a write reads its value back
    for name in read_names & device.schema.mappings.keys():
        read_names.update(_input_names(device.schema.mappings[name]))
    for name in device.ignore:
        if is_string(device.schema.mappings[name]):
            yield f"{name} of {device.name} is a string, so `ignore` has no effect on it; remove it"
        elif name not in read_names:
            yield (
                f"{name} of {device.name} is not polled, so `ignore` has no effect on it; add it "
                "to a group's `names`"
            )


def _input_names(mapping: Mapping) -> Iterator[str]:
    """Yield the names of the values from which a mapping is computed, directly or not."""
    if isinstance(mapping.codec, CombinedCodec):
        for terms in mapping.codec.others.values():
            for term in terms:
                yield term.mapping.name
                yield from _input_names(term.mapping)


def _check_writes(device: DeviceConfig) -> Iterator[str]:
    mappings = device.schema.mappings
    for name, rule in device.writes.items():
        mapping = mappings.get(name)
        if mapping is None:  # a SunSpec point, which is discovered later
            continue
        has_limits = rule.minimum is not None or rule.maximum is not None
        if has_unwritable_type(mapping):
            yield (
                f"{name} of {device.name} has the codec {mapping.codec_name}, so it can't be "
                "written through the gateway; map its registers as numbers"
            )
        elif is_composite(mapping):
            yield (
                f"{name} of {device.name} has several parts, so it can't be written; map each part "
                "separately"
            )
        elif has_limits and (labels(mapping) or is_string(mapping)):
            yield (
                f"{name} of {device.name} is not numeric, so `minimum` and `maximum` reject its "
                "writes; remove them"
            )
    if not (device.writes or device.disabled_rules or device.options["single_writes"]):
        yield f"`single_writes` of {device.name} has no effect without `writes`; remove it"


def _check_repeats(config: GatewayConfig, device: DeviceConfig) -> Iterator[str]:
    for name in device.writes:
        if config.may_starve_watchdog(device.name, name):
            yield (
                f"the write rule for {name} of {device.name} skips unchanged values, including "
                f"keep-alive writes; {REPEATS_ADVICE}"
            )


def _check_allowed_clients(device: DeviceConfig) -> Iterator[str]:
    for serve in device.serve:
        host, _ = _normalize_address(serve.listen)
        if not serve.allow or not is_loopback(host):
            continue
        # A client on this machine connects from 127.0.0.0/8 or ::1.
        if not any(network.is_loopback or network.prefixlen <= 1 for network in serve.allow):
            yield (
                f"only this machine can reach {serve.listen}, so the networks in `allow` can't use "
                f"{device.name}; listen on another address, such as 0.0.0.0"
            )


def _check_timeout(device: DeviceConfig) -> Iterator[str]:
    timeout = device.options["timeout"]
    if timeout >= _IMPLAUSIBLE_TIMEOUT_S:
        yield (
            f"{device.name} waits {timeout:g} s for a response; if you meant milliseconds, write "
            f"`timeout: {timeout:g} ms`"
        )


def _check_group(config: GatewayConfig, device: DeviceConfig, group: Group) -> Iterator[str]:
    mappings = device.schema.mappings
    subject = f"group {group.name} of {device.name}"
    if device.spacing > group.every:
        yield (
            f"{subject} can't be read every {group.every:g} s, because `spacing` is "
            f"{device.spacing:g} s; increase `every`, or reduce `spacing`"
        )
    for name in group.dead_bands:
        if labels(mappings[name]) or is_string(mappings[name]):
            yield f"{name} of {device.name} is not numeric, so its dead band is unused; remove it"
            continue
        for other in device.groups:
            if name in (other.names or mappings) and name not in other.dead_bands:
                yield (
                    f"{name} of {device.name} has a dead band in group {group.name}, but group "
                    f"{other.name} exports every change that it reads; add the dead band there too"
                )
    if group.dead_bands and group.repeat <= group.every:
        yield (
            f"the dead bands in {subject} have no effect, because `repeat` exports every "
            f"reading; set `repeat` to {2 * group.every:g} s or more"
        )
    if group.repeat < group.every:
        # With a shorter interval, a short `repeat` is a way to export every reading.
        has_repeat = config.specifies("devices", device.name, "groups", group.name, "repeat")
        if has_repeat and group.every > GROUP.defaults["repeat"]:
            yield (
                f"`repeat` has no effect in {subject}, because values are only exported when they "
                f"are read, every {group.every:g} s; reduce `every`"
            )
    if not group.log and all(_is_plain_number(mappings[name]) for name in group.names or mappings):
        yield f"`log` has no effect in {subject}, which has no states, bits or strings; remove it"


def _is_plain_number(mapping: Mapping) -> bool:
    return (
        mapping.object_type in REGISTERS
        and _NUMBER_CODEC.fullmatch(mapping.codec_name) is not None
        and not labels(mapping)
        and not is_composite(mapping)
    )


# -- Connections ----------------------------------------------------------------------------------


def _group_by_connection(config: GatewayConfig) -> list[list[DeviceConfig]]:
    devices_by_place: dict[str, list[DeviceConfig]] = defaultdict(list)
    for device in config.devices.values():
        devices_by_place[device.transport.place].append(device)
    return list(devices_by_place.values())


def _check_transports(devices: Sequence[DeviceConfig]) -> Iterator[str]:
    first, *others = devices
    for other in others:
        if options := differing_options(first.transport, other.transport):
            yield (
                f"{first.name} and {other.name} share one connection, but their addresses differ "
                f"in {', '.join(options)}, so one device gets the other's settings; use the same "
                "settings for both"
            )


def _check_connection_timing(
    config: GatewayConfig, devices: Sequence[DeviceConfig]
) -> Iterator[str]:
    """Check the settings for which the most demanding device on a connection prevails."""
    connect_delay = max(device.connect_delay for device in devices)
    close_after = min(
        (device.close_after for device in devices if device.close_after is not None), default=0.0
    )
    interval = min(group.every for device in devices for group in device.groups)
    for device in devices:
        has_delay = config.specifies("devices", device.name, "connect_delay")
        if has_delay and device.connect_delay < connect_delay:
            yield _describe_overridden_timing("connect_delay", device, connect_delay)
        if not config.specifies("devices", device.name, "close_after"):
            continue
        if device.close_after != close_after:
            yield _describe_overridden_timing("close_after", device, close_after)
        elif close_after >= interval:
            yield (
                f"`close_after` of {device.name} has no effect, because its connection is used "
                f"every {interval:g} s; reduce it, or increase `every`"
            )


def _describe_overridden_timing(key: str, device: DeviceConfig, seconds: float) -> str:
    return (
        f"`{key}` of {device.name} has no effect, because another device on its connection needs "
        f"{seconds:g} s; remove it"
    )


# -- Listen addresses -----------------------------------------------------------------------------


def _check_listen_addresses(config: GatewayConfig) -> list[str]:
    """Warn about servers of the gateway that need the same port, since only one can get it."""
    return [
        f"`{listener.key}` at {listener.address} and `{other.key}` at {other.address} need the "
        "same port, so only one of them can listen; choose another port"
        for listener, other in combinations(list_listeners(config), 2)
        if _covers(listener, other) or _covers(other, listener)
    ]


def _covers(listener: Listener, other: Listener) -> bool:
    """Return whether a listener occupies the address of another one."""
    host, port = _normalize_address(listener.address)
    other_host, other_port = _normalize_address(other.address)
    if port != other_port or port == 0:  # 0 selects any free port
        return False
    is_dual_stack = host == "::" and listener.key in {"health", "page"}
    is_same_family = (":" in host) == (":" in other_host)
    return host == other_host or is_dual_stack or (is_same_family and host in _WILDCARD_HOSTS)


def _normalize_address(address: str) -> tuple[str, int]:
    host, port = split_address(address.lower())
    return "127.0.0.1" if host == "localhost" else host, port


# -- Other sections -------------------------------------------------------------------------------


def _check_tls_files(config: GatewayConfig) -> Iterator[str]:
    """Warn about missing files. They aren't errors, since `--check` may run on another machine."""
    paths: dict[str, str | None] = {}
    if config.cluster is not None and config.cluster.tls is not None:
        paths = {f"`cluster.tls.{key}`": path for key, path in config.cluster.tls.items()}
    for name, device in config.devices.items():
        if isinstance(device.transport, modboss.Tls):
            for key in ("ca", "certificate", "key"):
                paths[f"`{key}` in the address of {name}"] = getattr(device.transport, key)
    for subject, path in paths.items():
        if path is not None and not os.access(path, os.R_OK):
            yield f"{subject} is {path}, which can't be read; correct the path or its permissions"


def _check_export(config: GatewayConfig) -> Iterator[str]:
    if not is_exported(config):
        for key in DISK_BUFFER.keys:
            is_used_by_mqtt = config.mqtt is not None and key.name in _MQTT_BUFFER_KEYS
            if config.specifies("disk_buffer", key.name) and not is_used_by_mqtt:
                yield f"`disk_buffer.{key.name}` has no effect without an OTLP export; add `otlp`"
    otlp = config.otlp
    if otlp is None or otlp.signals is None:
        return
    if otlp.metric_interval is not None and "metrics" not in otlp.signals:
        yield "`otlp.metric_interval` has no effect without metrics; add them to `signals`"
    if otlp.delay is not None and set(otlp.signals) == {"metrics"}:
        yield "`otlp.delay` has no effect without traces or logs; add them to `signals`"
    if otlp.quiet_spans and "traces" not in otlp.signals:
        yield "`otlp.quiet_spans` has no effect without traces; remove it"


def _check_orphaned_state(config: GatewayConfig) -> Iterator[str]:
    """Warn about a renamed file's state. It isn't adopted, because it may be another gateway's."""
    in_use = []
    if config.alarm_file is not None:
        in_use.append(config.alarm_file)
    if config.disk_buffer is not None:
        in_use.append(Path(config.disk_buffer.directory))
    if paths := find_orphaned_state(config.path, in_use):
        yield (
            f"no gateway file matches {', '.join(map(str, paths))}, so any leases, alarms and "
            f"unsent data there are ignored; if you renamed {config.path.name}, restore its name "
            "or rename that state too, or else delete the state unless another gateway uses it"
        )


def _check_other_sections(config: GatewayConfig) -> Iterator[str]:
    mqtt = config.mqtt
    if mqtt is not None and mqtt.password is not None and mqtt.user is None:
        yield "`mqtt.password_file` has no effect without a user name; add `user`"
    if mqtt is not None and mqtt.key is not None and mqtt.certificate is None:
        yield "`mqtt.key` has no effect without a client certificate; add `certificate`"
    has_rules = any(device.writes or device.disabled_rules for device in config.devices.values())
    if mqtt is not None and mqtt.writes and not has_rules:
        yield "`mqtt.writes` has no effect, because no device has a write rule; remove it"
    # Home Assistant can't send a command without a control, so no rejection would be logged.
    if mqtt and mqtt.home_assistant and has_rules and not config.specifies("mqtt", "writes"):
        yield "Home Assistant gets no controls without `mqtt.writes`; set it to true or false"
    if config.specifies("catalogs") and not config.specifies("handlers", 0):
        yield "`catalogs` has no effect without a list of `handlers` in this file; remove it"
    has_limits = any(device.limits or device.disabled for device in config.devices.values())
    if config.specifies("alarm_file") and not has_limits:
        yield "`alarm_file` has no effect, because no device has an alarm limit; remove it"
