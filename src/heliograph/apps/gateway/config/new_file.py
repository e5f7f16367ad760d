# SPDX-License-Identifier: Apache-2.0
"""Generates a gateway file by identifying the devices at given addresses (`gateway init`)."""

from __future__ import annotations

import asyncio
import re
from dataclasses import dataclass, field
from itertools import count
from shlex import quote
from typing import TYPE_CHECKING, Final

from heliograph import EMPTY
from heliograph.modboss import AsyncDevice, ModbossError
from heliograph.modboss.plausibility import inspect, summaries
from heliograph.modboss.profiles import find_devices
from heliograph.modboss.transports import full_url, with_other_framing

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from heliograph.apps.gateway.config.gateway_config import DeviceConfig
    from heliograph.modboss import Transport
    from heliograph.modboss.profiles import Identification, Profile

_FOOTER: Final = """\

otlp:                                     # where the values are exported
  endpoint: http://127.0.0.1:4318
MQTT

health: 127.0.0.1:8080                    # serves /healthz and /readyz
page: 127.0.0.1:8470                      # the web page, for browsers on this machine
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
    targets = [*transports]
    found = await asyncio.gather(*[_probe(each, units) for each in targets])
    result, taken = Entries(), {(each.transport.place, each.unit) for each in existing.values()}
    for transport, (at, response) in zip(targets, found, strict=True):
        if isinstance(response, Exception):
            result.blanks += _unresponsive_comments(transport, response)
            result.unknown += 1
            continue
        new = [each for each in response if (at.place, each.unit) not in taken]
        for each in new:
            if each.known:
                name = _name(each, {*existing, *result.devices})
                result.devices[name] = [
                    *_device(at, each, name),
                    *await _plausibility_comments(at, each),
                ]
            else:
                result.blanks += _unrecognized_comments(at, each)
        result.unknown += len(new) == len(response) and not any(each.known for each in new)
    return result


def new_file(found: Entries, broker: str | None = None) -> str:
    """Return the text of a gateway file with these devices."""
    lines = ["# A gateway that polls these devices.", ""]
    lines += ["devices:" if found.devices else "devices: {}"]
    lines += [line for device in found.devices.values() for line in device]
    mqtt = f'mqtt: {{broker: "{broker or "mqtt://127.0.0.1:1883"}", home_assistant: true}}'
    rest = _FOOTER.replace("MQTT", mqtt if broker else f"# {mqtt}     # needs heliograph[mqtt]")
    return "\n".join([*lines, *found.blanks]) + "\n" + rest


async def _probe(
    transport: Transport, units: Sequence[int]
) -> tuple[Transport, list[Identification] | Exception]:
    try:
        return await find_devices(transport, units)
    except (ModbossError, OSError) as error:
        return transport, error


def _likely_profiles(found: Identification) -> list[Profile]:
    return [each.profile for each in found.candidates if each.likely]


def _name(found: Identification, taken: set[str]) -> str:
    """Name a device after its model, appending a number if the name is taken."""
    schema = "" if found.sunspec is not None else _likely_profiles(found)[0].name
    model = str(found.sunspec.get("model") or "device") if found.sunspec else schema
    name = re.sub(r"[^a-z0-9]+", "-", model.rpartition("/")[2].lower()).strip("-") or "device"
    names = (name if number == 1 else f"{name}-{number}" for number in count(1))
    return next(each for each in names if each not in taken)


def _device(transport: Transport, found: Identification, name: str) -> Iterator[str]:
    likely = _likely_profiles(found)
    schema = "sunspec" if found.sunspec is not None else likely[0].name
    about = (
        " ".join(str(found.sunspec.get(key) or "") for key in ("manufacturer", "model"))
        if (found.sunspec)
        else likely[0].device
    )
    yield f"  {name}:".ljust(42) + f"# {about}"
    yield f"    address: {full_url(transport)}"
    if found.unit != 1:
        yield f"    unit: {found.unit}"
    yield f"    schema: {schema}"
    for each in likely[1:] if found.sunspec is None else ():
        yield f"    # or {each.name}: compare the values with the device's display"


async def _plausibility_comments(transport: Transport, found: Identification) -> list[str]:
    """Return comments about implausible values, which suggest that the profile is wrong."""
    if found.sunspec is not None:
        return []
    try:
        async with AsyncDevice(_likely_profiles(found)[0].schema, transport, found.unit) as device:
            implausible = await inspect(device)
    except (ModbossError, OSError):  # the device has just responded, and the gateway will retry
        return []
    return [f"    # the profile may be wrong: {text}" for _, text in summaries(implausible)]


def _unresponsive_comments(transport: Transport, error: Exception) -> Iterator[str]:
    yield f"# {transport} does not respond: {' '.join(str(error).split()) or type(error).__name__}"
    yield f"#   find its unit id: heliograph modbus scan {quote(full_url(transport))}"
    if (other := with_other_framing(transport)) is not None:
        yield f"#   or, behind a transparent serial converter: heliograph modbus scan {other}"


def _unrecognized_comments(transport: Transport, last: Identification) -> Iterator[str]:
    yield f"# {transport}: unit {last.unit} responds, but no profile is a certain match."
    for each in last.candidates[:3]:
        yield f"#   perhaps {each.profile.name}: {each.profile.device}"
    yield "#   To describe it yourself, see `heliograph modbus import`, or write a device file:"
    yield f"#   device: {{address: {full_url(transport)}, unit: {last.unit}, schema: device.yaml}}"
