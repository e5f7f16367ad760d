# SPDX-License-Identifier: Apache-2.0
"""Checks a gateway's devices by reading them directly, or from a running gateway's status."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from heliograph.apps.doctor.installation import Finding, one_line
from heliograph.apps.gateway.devices.connections import configure_link, create_device
from heliograph.modboss import (
    CorruptReplyError,
    DesyncError,
    ExceptionReplyError,
    Link,
    LinkError,
    ModbossError,
    UnreachableError,
    WrongCountError,
)
from heliograph.modboss.plausibility import Plausibility, lasting, summaries
from heliograph.modboss.timing import DEFAULT_TIMEOUT
from heliograph.modboss.transports import redact_password, with_other_framing

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from heliograph.apps.gateway import DeviceConfig
    from heliograph.modboss import AsyncDevice


def device_findings(
    devices: Mapping[str, DeviceConfig], states: Mapping[str, Any]
) -> Iterator[Finding]:
    """Yield a finding for each device that the running gateway reports on."""
    for name, device in devices.items():
        if (state := states.get(name)) is None:
            continue
        subject, by = f"{name} at {redact_password(device.address)}", state.get("gateway")
        if state.get("state") == "failing":
            text = f"the running gateway gets no values: {state.get('failure', 'no reason given')}"
            fix = "check the device, its address, its unit ID and its device file"
            yield Finding("device", subject, "failed", text, fix)
        elif by is None:
            text = "no gateway reads it now; /readyz shows how their configurations differ"
            yield Finding("device", subject, "failed", text, "give all gateways the same devices")
        elif implausible := state.get("doubts"):
            first, *others = implausible.values()
            more = [f"other implausible values: {len(others)}"] if others else []
            yield _implausible_finding(subject, [first, *more])
        elif "state" not in state:
            text = f"not checked, because {by} reads it"
            yield Finding("device", subject, "absent", text, "run the doctor there")
        elif state["state"] != "ok":  # it is starting, or in its silent hours
            text = f"not checked, because {by} has no response from it yet"
            yield Finding("device", subject, "absent", text, "run the doctor again later")
        else:
            served = " and ".join(each.listen for each in device.serve)
            served_suffix = f"; other clients reach it at {served}" if served else ""
            yield Finding("device", subject, "ok", f"{by} is running and reads it{served_suffix}")


async def check_device(
    config: DeviceConfig, line: Sequence[DeviceConfig], timeout_s: float
) -> Finding:
    """Read each of a device's groups once, and check the values for plausibility.

    Args:
        config: The device.
        line: All devices at its address, which together determine the connection's timing.
        timeout_s: Shortens the default response timeout, but not one that the user configured.
    """
    subject = f"{config.name} at {redact_password(config.address)}"
    if config.options["timeout"] == DEFAULT_TIMEOUT and timeout_s < DEFAULT_TIMEOUT:
        config = replace(config, options={**config.options, "timeout": timeout_s})
    try:
        return await _read_and_check(config, line, subject)
    except (ModbossError, OSError) as error:  # a TimeoutError is an OSError
        failure = error
    # The port is open but the request failed. Transparent serial device servers and Modbus/TCP
    # gateways are easily confused, so try the other framing.
    other = with_other_framing(config.transport)
    if (
        isinstance(failure, LinkError)
        and not isinstance(failure, UnreachableError)
        and other is not None
        and await _responds(replace(config, transport=other, attempts=1), line)
    ):
        scheme = str(other).partition(":")[0]
        text = f"responds to {scheme}://, not to {str(config.transport).partition(':')[0]}://"
        return Finding("device", subject, "failed", text, f"write its address as {other}")
    text = one_line(failure)
    fix = "check the device, its address, its unit ID and its device file"
    if isinstance(failure, TimeoutError):
        text = f"no response within {config.options['timeout']:g} s"
        fix = "check its power, its cables and its unit ID; a slow device needs `timeout` or "
        fix += "`connect_delay`"
    elif isinstance(failure, WrongCountError | CorruptReplyError | DesyncError):
        fix = "it responds, so check its device file and the settings of its line or converter"
    return Finding("device", subject, "failed", text, fix)


def _create_device(config: DeviceConfig, line: Sequence[DeviceConfig]) -> AsyncDevice[Any]:
    link = Link(config.transport)
    configure_link(link, line)
    return create_device(config, link)


async def _read_and_check(
    config: DeviceConfig, line: Sequence[DeviceConfig], subject: str
) -> Finding:
    """Return the finding for a device that responds. Raise the error of one that doesn't."""
    device = _create_device(config, line)
    if not (device.finds_names or any(each.readable for each in config.schema.mappings.values())):
        return Finding("device", subject, "absent", "not checked, because no value is readable")
    values: dict[str, Any] = {}
    missing: dict[str, Exception] = {}
    async with device.link:
        started = time.monotonic()
        for group in config.groups:
            reading = await device.read(group.names or "all", on_decode_error="omit")
            values |= reading
            missing |= getattr(reading, "missing", {})
        elapsed_ms = 1000 * (time.monotonic() - started)
        implausible = await lasting(device, values, values)
    if implausible:
        return _implausible_finding(subject, [text for _, text in summaries(implausible)])
    text = f"returned {len(values)} value{'' if len(values) == 1 else 's'} in {elapsed_ms:.0f} ms"
    if missing:
        text += f", with {len(missing)} missing: {one_line(next(iter(missing.values())))}"
        fix = "compare its device file with the manual, which may count addresses from 1"
        return Finding("device", subject, "absent" if values else "failed", text, fix)
    if Plausibility(device.schema.mappings).numbers(values):
        return Finding("device", subject, "ok", f"{text}; no plausibility warnings")
    return Finding("device", subject, "ok", f"{text}; no plausibility check applies")


async def _responds(config: DeviceConfig, line: Sequence[DeviceConfig]) -> bool:
    """Return whether a device responds to a request for one value, even with an exception."""
    device = _create_device(config, line)
    readable = [name for name, each in config.schema.mappings.items() if each.readable]
    try:
        async with device.link:
            await device.read(readable[:1] or "all", on_decode_error="omit")
    except (ModbossError, OSError) as error:
        return isinstance(error, ExceptionReplyError)
    return True


def _implausible_finding(subject: str, texts: Iterable[str]) -> Finding:
    fix = (
        "compare with the device's display; then correct its device file or repair the sensor, "
        "or set `meaning: other` if the value is correct"
    )
    return Finding("device", subject, "failed", "; ".join(texts), fix)
