# SPDX-License-Identifier: Apache-2.0
"""Checks a gateway's devices by reading them directly, or from a running gateway's status.

Most serial device servers accept only one connection, so reading such a device would disrupt a
running gateway. The doctor therefore never connects to an address that the running gateway uses.
It relies on the gateway's report instead, provided that the gateway has the file's settings.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

from heliograph._tools.plausibility import Plausibility, lasting, summaries
from heliograph.apps.doctor._findings import Finding, format_elapsed, one_line, unchecked
from heliograph.apps.gateway._cluster.fingerprints import fingerprint
from heliograph.apps.gateway._devices.connections import configure_link, create_device
from heliograph.modboss import (
    CorruptReplyError,
    DesyncError,
    ExceptionReplyError,
    GatewayPathError,
    GatewayTargetError,
    Link,
    LinkError,
    ModbossError,
    UnreachableError,
    WrongCountError,
)
from heliograph.modboss._timing import DEFAULT_TIMEOUT
from heliograph.modboss._transports import full_url, redact_password, with_other_framing
lazy from heliograph.apps.doctor._running_gateway import GatewayStatus
lazy from heliograph.apps.gateway import DeviceConfig, GatewayConfig
lazy from heliograph.modboss import AsyncDevice

_GENERAL_FIX: Final = "check the device, its address, its unit ID and its device file"
_MISSING_VALUES_FIX: Final = "compare its device file with the manual, which may count from 1"
_RELOAD_FIX: Final = "reload or stop the gateway, and run the doctor again"
_RETRY_FIX: Final = "run the doctor again later"


async def check_devices(
    config: GatewayConfig, status: GatewayStatus, limiter: asyncio.Semaphore, timeout_s: float
) -> list[Finding]:
    """Check all devices. Those at the same address are read in turn, and others concurrently."""
    lines: dict[str, list[DeviceConfig]] = {}
    devices = [device for device in config.devices.values() if not device.disabled]
    for device in devices:
        lines.setdefault(fingerprint(device)["place"], []).append(device)
    places_in_use = {digests["place"] for digests in status.fingerprints.values()}
    findings: dict[str, Finding] = {}

    async def check_line(place: str, line: list[DeviceConfig]) -> None:
        for device in line:
            if place in places_in_use:
                findings[device.name] = _check_through_gateway(device, status)
            else:
                async with limiter:
                    findings[device.name] = await _check_directly(device, line, timeout_s)

    await asyncio.gather(*(check_line(place, line) for place, line in lines.items()))
    return [findings[device.name] for device in devices]


def _subject(device: DeviceConfig) -> str:
    return f"{device.name} at {redact_password(device.address)}"


def _check_through_gateway(device: DeviceConfig, status: GatewayStatus) -> Finding:
    """Return the finding for a device at an address that the running gateway uses."""
    subject = _subject(device)
    has_same_settings = status.fingerprints.get(device.name) == fingerprint(device)
    if device.name not in status.devices or not has_same_settings:
        text = "not checked, because the running gateway uses this address with other settings"
        return unchecked("device", subject, text, _RELOAD_FIX)

    report = status.devices[device.name]
    gateway = report.get("gateway")
    if report.get("state") == "failing":
        text = f"the running gateway gets no values: {report.get('failure', 'no reason given')}"
        return Finding("device", subject, "failed", text, _GENERAL_FIX)
    if gateway is None:
        if differing := [
            peer for peer, names in status.differences.items() if device.name in names
        ]:
            text = f"no gateway reads it, and {differing[0]} configures it differently"
            return Finding("device", subject, "failed", text, "give all gateways the same devices")
        return unchecked("device", subject, "no gateway reads it at the moment", _RETRY_FIX)
    if implausible := report.get("doubts"):
        first, *others = implausible.values()
        more = [f"other implausible values: {len(others)}"] if others else []
        return _implausible_finding(subject, [first, *more])
    if "state" not in report:
        text = f"not checked, because {gateway} reads it"
        return unchecked("device", subject, text, "run the doctor there")
    if report["state"] != "ok":  # it is starting, or in its silent hours
        text = f"not checked, because {gateway} has no response from it yet"
        return unchecked("device", subject, text, _RETRY_FIX)
    text = f"{gateway} is running and reads it"
    if missing := report.get("missing"):
        name = next(iter(missing))
        text += f", with {len(missing)} missing, such as {name}: {missing[name]['reason']}"
        return unchecked("device", subject, text, _MISSING_VALUES_FIX)
    return Finding("device", subject, "ok", text)


async def _check_directly(
    config: DeviceConfig, line: Sequence[DeviceConfig], timeout_s: float
) -> Finding:
    """Read each of a device's groups once, and check the values for plausibility.

    Args:
        config: The device.
        line: All devices at its address, which together determine the connection's timing.
        timeout_s: Shortens the default response timeout, but not one that the user configured.
    """
    subject = _subject(config)
    if config.options["timeout"] == DEFAULT_TIMEOUT and timeout_s < DEFAULT_TIMEOUT:
        config = replace(config, options={**config.options, "timeout": timeout_s})
    try:
        return await _read_and_check(config, line)
    except ImportError as error:  # a serial port needs pyserial
        return Finding("device", subject, "failed", one_line(error))
    except (ModbossError, OSError) as error:  # a TimeoutError is an OSError
        failure = error
    # If the port is open but the request failed, try the other framing, because transparent serial
    # device servers and Modbus/TCP gateways are easily confused.
    other = with_other_framing(config.transport)
    if (
        isinstance(failure, LinkError)
        and not isinstance(failure, UnreachableError)
        and other is not None
        and await _responds(replace(config, transport=other, attempts=1), line)
    ):
        scheme = str(other).partition(":")[0]
        text = f"responds to {scheme}://, not to {str(config.transport).partition(':')[0]}://"
        return Finding("device", subject, "failed", text, f"write its address as {full_url(other)}")
    text, fix = _diagnose(failure, config)
    if config.sleeps:
        return unchecked("device", subject, f"{text}, during its `silent_hours`", _RETRY_FIX)
    return Finding("device", subject, "failed", text, fix)


def _diagnose(failure: Exception, config: DeviceConfig) -> tuple[str, str]:
    """Return the text and the fix for a reading that failed."""
    if isinstance(failure, UnreachableError):
        fix = "check its address, its power and its cables, and whether another client is connected"
    elif isinstance(failure, GatewayPathError | GatewayTargetError):
        fix = "a Modbus gateway responds, so check the unit ID and the line behind that gateway"
    elif isinstance(failure, TimeoutError):
        fix = (
            "check its power, its cables and its unit ID; "
            "a slow device needs `timeout` or `connect_delay`"
        )
        return f"no response within {config.options['timeout']:g} s", fix
    elif isinstance(failure, WrongCountError | CorruptReplyError | DesyncError):
        fix = "it responds, so check its device file and the settings of its line or converter"
    elif isinstance(failure, ExceptionReplyError):
        fix = "it responds, so check its unit ID and its device file"
    else:
        fix = _GENERAL_FIX
    return one_line(failure), fix


def _create_device(config: DeviceConfig, line: Sequence[DeviceConfig]) -> AsyncDevice[Any]:
    link = Link(config.transport)
    configure_link(link, line)
    return create_device(config, link)


def _readable_names(config: DeviceConfig) -> list[str]:
    return [name for name, mapping in config.schema.mappings.items() if mapping.readable]


async def _read_and_check(config: DeviceConfig, line: Sequence[DeviceConfig]) -> Finding:
    """Return the finding for a device that responds. Raise the error of one that doesn't."""
    subject = _subject(config)
    device = _create_device(config, line)
    if not device.finds_names and not _readable_names(config):
        return unchecked("device", subject, "not checked, because no value is readable")
    values: dict[str, Any] = {}
    missing: dict[str, Exception] = {}
    async with device.link:
        started_at = time.monotonic()
        for group in config.groups:
            reading = await device.read(group.names or "all", on_decode_error="omit")
            values |= reading
            missing |= getattr(reading, "missing", {})
        elapsed = format_elapsed(started_at)
        implausible = await lasting(device, values, values)
    if implausible:
        return _implausible_finding(subject, [text for _, text in summaries(implausible)])
    text = f"returned {len(values)} value{'' if len(values) == 1 else 's'} in {elapsed}"
    if missing:
        text += f", with {len(missing)} missing: {one_line(next(iter(missing.values())))}"
        if config.sleeps:
            return unchecked("device", subject, f"{text}, during its `silent_hours`", _RETRY_FIX)
        if values:
            return unchecked("device", subject, text, _MISSING_VALUES_FIX)
        return Finding("device", subject, "failed", text, _GENERAL_FIX)
    if Plausibility(device.schema.mappings).numbers(values):
        return Finding("device", subject, "ok", f"{text}; no plausibility warnings")
    return Finding("device", subject, "ok", f"{text}; no plausibility check applies")


async def _responds(config: DeviceConfig, line: Sequence[DeviceConfig]) -> bool:
    """Return whether a device responds to a request for one value, even with an exception."""
    device = _create_device(config, line)
    try:
        async with device.link:
            await device.read(_readable_names(config)[:1] or "all", on_decode_error="omit")
    except (ModbossError, OSError) as error:
        return isinstance(error, ExceptionReplyError)
    return True


def _implausible_finding(subject: str, texts: Iterable[str]) -> Finding:
    fix = (
        "compare with the device's display; then correct its device file or repair the sensor, "
        "or set `meaning: other` if the value is correct"
    )
    return Finding("device", subject, "failed", "; ".join(texts), fix)
