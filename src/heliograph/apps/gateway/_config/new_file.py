# SPDX-License-Identifier: Apache-2.0
"""Generates a gateway file by identifying the devices at given addresses (`gateway init`)."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import count
from shlex import quote
from typing import Final

from heliograph import EMPTY
from heliograph._tools.plausibility import inspect, summaries
from heliograph.apps.gateway._config.gateway_config import DeviceConfig
from heliograph.modboss import AsyncDevice, ModbossError
from heliograph.modboss._transports import full_url, with_other_framing
from heliograph.modboss.profiles import find_devices
lazy from heliograph.modboss import Transport
lazy from heliograph.modboss.profiles import Identification, Profile

_FOOTER: Final = """\

otlp:                                     # where the values are exported
  endpoint: http://127.0.0.1:4318
MQTT

health: 127.0.0.1:8080                    # serves /healthz and /readyz
page: 127.0.0.1:8470                      # the web page; the gateway prints its link
"""


@dataclass(slots=True)
class Entries:
    """The generated device entries for a gateway file.

    Attributes:
        devices: The lines for each recognized device, by name.
        blanks: Comment lines about whatever could not be determined.
        unknown: The number of addresses at which no device was recognized.
    """

    devices: dict[str, list[str]] = field(default_factory=dict)
    blanks: list[str] = field(default_factory=list)
    unknown: int = 0


async def entries(
    transports: Iterable[Transport],
    units: Sequence[int] = (),
    existing: Mapping[str, DeviceConfig] = EMPTY,
) -> Entries:
    """Identify the devices at some addresses, using read requests only.

    Args:
        transports: The addresses to probe.
        units: The unit IDs to try. If empty, all IDs on a line are tried.
        existing: The devices that the file already contains.
    """
    targets = list(transports)
    probes = await asyncio.gather(*[_probe(target, units) for target in targets])
    result = Entries()
    taken = {(device.transport.place, device.unit) for device in existing.values()}
    for transport, (responding, response) in zip(targets, probes, strict=True):
        if isinstance(response, Exception):
            result.blanks += _unresponsive_comments(transport, response)
            result.unknown += 1
            continue
        new_devices = [
            device for device in response if (responding.place, device.unit) not in taken
        ]
        for device in new_devices:
            if device.known:
                name = _name(device, {*existing, *result.devices})
                result.devices[name] = [
                    *_device(responding, device, name),
                    *await _plausibility_comments(responding, device),
                ]
            else:
                result.blanks += _unrecognized_comments(responding, device)
        has_existing_device = len(new_devices) < len(response)
        if not has_existing_device and not any(device.known for device in new_devices):
            result.unknown += 1
    return result


def new_file(generated: Entries, broker: str | None = None) -> str:
    """Return the text of a gateway file with these devices."""
    lines = ["# A gateway that polls these devices.", ""]
    lines += ["devices:" if generated.devices else "devices: {}"]
    lines += [line for device in generated.devices.values() for line in device]
    mqtt = f'mqtt: {{broker: "{broker or "mqtt://127.0.0.1:1883"}", home_assistant: true}}'
    footer = _FOOTER.replace("MQTT", mqtt if broker else f"# {mqtt}     # needs the mqtt extra")
    return "\n".join([*lines, *generated.blanks]) + "\n" + footer


async def _probe(
    transport: Transport, units: Sequence[int]
) -> tuple[Transport, list[Identification] | Exception]:
    try:
        return await find_devices(transport, units)
    except (ModbossError, OSError) as error:
        return transport, error


def _likely_profiles(identified: Identification) -> list[Profile]:
    return [candidate.profile for candidate in identified.candidates if candidate.likely]


def _name(identified: Identification, taken: set[str]) -> str:
    """Name a device after its model, appending a number if the name is taken."""
    schema = "" if identified.sunspec is not None else _likely_profiles(identified)[0].name
    model = str(identified.sunspec.get("model") or "device") if identified.sunspec else schema
    name = re.sub(r"[^a-z0-9]+", "-", model.rpartition("/")[2].lower()).strip("-") or "device"
    names = (name if number == 1 else f"{name}-{number}" for number in count(1))
    return next(candidate for candidate in names if candidate not in taken)


def _device(transport: Transport, identified: Identification, name: str) -> Iterator[str]:
    likely = _likely_profiles(identified)
    schema = "sunspec" if identified.sunspec is not None else likely[0].name
    if identified.sunspec:
        description = " ".join(
            str(identified.sunspec.get(key) or "") for key in ("manufacturer", "model")
        )
    else:
        description = likely[0].device
    yield f"  {name}:".ljust(42) + f"# {description}"
    yield f"    address: {full_url(transport)}"
    yield f"    unit: {identified.unit}"  # even if it is 1, since a profile may default to another
    yield f"    schema: {schema}"
    if identified.sunspec is None:
        for profile in likely[1:]:
            yield f"    # or {profile.name}: compare the values with the device's display"


async def _plausibility_comments(transport: Transport, identified: Identification) -> list[str]:
    """Return comments about implausible values, which suggest that the profile is wrong."""
    if identified.sunspec is not None:
        return []
    try:
        async with AsyncDevice(
            _likely_profiles(identified)[0].schema, transport, identified.unit
        ) as device:
            implausible = await inspect(device)
    except ModbossError, OSError:  # the device has just responded, and the gateway will retry
        return []
    return [f"    # the profile may be wrong: {text}" for _, text in summaries(implausible)]


def _unresponsive_comments(transport: Transport, error: Exception) -> Iterator[str]:
    yield f"# {transport} does not respond: {' '.join(str(error).split()) or type(error).__name__}"
    yield f"#   find its unit id: heliograph modbus scan {quote(full_url(transport))}"
    if (other := with_other_framing(transport)) is not None:
        yield f"#   or, behind a transparent serial converter: heliograph modbus scan {other}"


def _unrecognized_comments(transport: Transport, identified: Identification) -> Iterator[str]:
    yield f"# {transport}: unit {identified.unit} responds, but no profile is a certain match."
    for candidate in identified.candidates[:3]:
        yield f"#   perhaps {candidate.profile.name}: {candidate.profile.device}"
    yield "#   To describe it yourself, see `heliograph modbus import`, or write a device file:"
    address = full_url(transport)
    yield f"#   device: {{address: {address}, unit: {identified.unit}, schema: device.yaml}}"
