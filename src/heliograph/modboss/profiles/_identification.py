# SPDX-License-Identifier: Apache-2.0
"""Device discovery and identification, using read requests only.

Three kinds of evidence are used: the SunSpec marker, the response to Read Device Identification
(function code 43/14), and whether each profile's registers hold plausible values, such as a
frequency near 50 or 60 Hz.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from collections.abc import Mapping as MappingOf
from dataclasses import dataclass, field, replace
from typing import Any, Final

from heliograph._util.public_classes import set_module
from heliograph.modboss._device import AsyncDevice
from heliograph.modboss._link import Link
from heliograph.modboss._links.unit import Unit
from heliograph.modboss._schemas.mapping import Mapping
from heliograph.modboss._transports import (
    RtuOverTcp,
    Serial,
    Transport,
    unit_problem,
    with_other_framing,
)
from heliograph.modboss.errors import DeviceError, ModbossError
from heliograph.modboss.faults import (
    CorruptReplyError,
    DesyncError,
    ExceptionReplyError,
    GatewayPathError,
    GatewayTargetError,
    LinkError,
    LinkLostError,
    ReplyTimeoutError,
)
from heliograph.modboss.profiles._lookup import Profile, profiles
from heliograph.modboss.sunspec import SunSpec

UNITS: Final = (1, 126, 71, 3, 100, 247, 240, 200, 2, 0)
"""Factory default unit IDs, most likely first. SunSpec is on unit 126 for SMA inverters, 71 for
Kostal inverters, and 240 or 200 for Fronius meters."""

# Quantity -> (minimum, maximum, points for a value in range). Unrelated registers rarely look like
# a frequency, but often look like a state of charge.
_PLAUSIBLE: Final[dict[str, tuple[float, float, int]]] = {
    "frequency": (45.0, 65.0, 4),
    "voltage": (85.0, 500.0, 2),
    "battery_voltage": (10.0, 1000.0, 1),
    "power_factor": (-1.0, 1.0, 1),
    "battery_charge": (0.0, 1.0, 1),
    "temperature": (-30.0, 110.0, 1),
}
_ZERO_THRESHOLDS: Final = {"voltage": 10.0}
"""Values below these thresholds are treated as zero."""
_LIKELY_SCORE: Final = 4
"""The score at which a profile is considered a likely match."""
_MAX_PROBED_VALUES: Final = 6
"""Maximum number of values read per profile."""
_IDENTIFICATION_OBJECTS: Final = (
    "vendor",
    "product code",
    "revision",
    "URL",
    "product",
    "model",
    "application",
)
_UNIT_ID_LIMIT: Final = 248
"""One more than the highest unit ID that the specification allows on a serial line."""
_TIMING_SAMPLES: Final = 3
_SCAN_TIMEOUT_FACTOR: Final = 5
"""The scan timeout, as a multiple of the response time of a known device."""
_MIN_SCAN_TIMEOUT_S: Final = 0.05
"""The lower bound for the scan timeout."""
_DEFAULT_SCAN_TIMEOUT_S: Final = 0.3
"""The scan timeout if no device has responded yet, ten times what most devices need."""
_UNIT_ABSENT_ERRORS: Final = (
    GatewayPathError,
    GatewayTargetError,
    ReplyTimeoutError,
    CorruptReplyError,  # noise, or another unit's late response
    DesyncError,
    LinkLostError,  # some converters close the connection if the unit is absent
)
_MAX_IDENTIFICATION_RESPONSES: Final = 8
"""Maximum number of responses read for Read Device Identification."""


@set_module("heliograph.modboss.profiles")
@dataclass(frozen=True, slots=True)
class Candidate:
    """A profile whose registers hold plausible values on a device.

    Attributes:
        profile: The profile.
        evidence: The plausible values, by name.
        points: The match score.
        likely: Whether the score is high enough to try the profile.
    """

    profile: Profile
    evidence: dict[str, Any]
    points: int

    @property
    def likely(self) -> bool:
        """Whether the score is high enough to try the profile."""
        return self.points >= _LIKELY_SCORE


@set_module("heliograph.modboss.profiles")
@dataclass(slots=True)
class Identification:
    """The result of identifying one unit.

    Attributes:
        unit: The unit ID.
        sunspec: Its SunSpec manufacturer, model, firmware and models, or None without SunSpec.
        device_identification: Its response to Read Device Identification (43/14). Empty if that is
            unsupported.
        candidates: The matching profiles, most likely first.
    """

    unit: int
    sunspec: dict[str, Any] | None = None
    device_identification: dict[str, str] = field(default_factory=dict)
    candidates: list[Candidate] = field(default_factory=list)

    @property
    def known(self) -> bool:
        """Whether there is a schema for it."""
        return self.sunspec is not None or any(candidate.likely for candidate in self.candidates)


async def identify(link: Link, units: Iterable[int] = UNITS) -> list[Identification]:
    """Probe the units on a link until one is identified. Nothing is written.

    A device that ignores requests for unmapped registers, instead of rejecting them, isn't found.

    Args:
        link: The link to probe.
        units: The unit IDs to try, in order. By default, the usual ones that the link can address.

    Returns:
        The results for the units that responded. If one was identified, it is last.

    Raises:
        DeviceError: The connection failed, or no unit responded.
    """
    results: list[Identification] = []
    failure: Exception | None = None
    if units is UNITS and link.transport is not None:
        units = [unit for unit in UNITS if not unit_problem(link.transport, unit)]
    for unit in units:
        try:
            identification = await _identify_unit(link, unit)
        except (GatewayPathError, GatewayTargetError, LinkLostError, TimeoutError) as error:
            failure = failure or error
            continue
        results.append(identification)
        if identification.known:
            break
    if not results and failure is not None:
        raise failure
    return results


async def find_devices(
    transport: Transport, units: Sequence[int] = ()
) -> tuple[Transport, list[Identification]]:
    """Scan an address for units and identify each one. Nothing is written.

    Args:
        transport: The address to scan.
        units: The unit IDs to try. If empty, all IDs are scanned.

    Returns:
        The transport on which the devices responded, and the result for each responding unit. The
        transport may have a different framing than requested, as with a transparent converter.

    Raises:
        DeviceError: The connection failed, or no unit responded.
    """
    try:
        line = isinstance(transport, Serial | RtuOverTcp)
        return transport, await _find_devices(transport, units, line=line)
    except ReplyTimeoutError, LinkLostError, CorruptReplyError:
        other = with_other_framing(transport)
        # Unit ID 0 is only valid for native network devices.
        ids = [] if other is None else [unit for unit in units if not unit_problem(other, unit)]
        if other is None or (units and not ids):
            raise
        try:
            return other, await _find_devices(other, ids, line=False)
        except DeviceError:
            pass
        raise


async def _find_devices(
    transport: Transport, units: Sequence[int], *, line: bool
) -> list[Identification]:
    """Scan for units. On a serial line, try every ID even if the default IDs don't respond."""
    results: list[Identification] = []
    # Most IDs time out, which must not be mistaken for a broken connection.
    async with Link(transport, max_timeouts=_UNIT_ID_LIMIT) as link:
        if units:
            return await _identify(link, units)
        failure = None
        timeout_s = _DEFAULT_SCAN_TIMEOUT_S
        try:
            results = await identify(link)
            timeout_s = await _scan_timeout(link, results[-1].unit)
        except _UNIT_ABSENT_ERRORS as error:
            if not line and isinstance(error, LinkError):
                raise
            failure = error
        identified = {result.unit for result in results}
        others = [unit for unit in range(1, _UNIT_ID_LIMIT) if unit not in identified]
        responding = [unit for unit in others if await _responds(link, unit, timeout_s)]
        # A network device may respond to every unit ID. No real bus has that many devices.
        if len(responding) < len(others) / 2:
            results += await _identify(link, responding)
        if not results and failure is not None:
            raise failure
        return sorted(results, key=lambda result: result.unit)


async def _identify(link: Link, units: Iterable[int]) -> list[Identification]:
    results: list[Identification] = []
    failure: DeviceError | None = None
    for unit in units:
        try:
            results.append(await _identify_unit(link, unit))
        except _UNIT_ABSENT_ERRORS as error:
            failure = failure or error
    if not results and failure is not None:
        raise failure
    return results


async def _scan_timeout(link: Link, unit: int) -> float:
    """Return the scan timeout in seconds, based on the measured response time of `unit`."""
    started_at = time.monotonic()
    for _ in range(_TIMING_SAMPLES):
        await _responds(link, unit, None)
    return max(
        _MIN_SCAN_TIMEOUT_S,
        _SCAN_TIMEOUT_FACTOR * (time.monotonic() - started_at) / _TIMING_SAMPLES,
    )


async def _responds(link: Link, unit: int, timeout_s: float | None) -> bool:
    try:
        await link.unit(unit, timeout=timeout_s).read("holding_register", 0, 1)
    except _UNIT_ABSENT_ERRORS:
        return False
    except ExceptionReplyError:
        pass
    return True


async def _identify_unit(link: Link, device_id: int) -> Identification:
    unit = link.unit(device_id)
    result = Identification(device_id)
    eligible = profiles()
    try:
        await unit.read("holding_register", 40000, 2)
    except ExceptionReplyError as error:
        # These codes usually come from a gateway, but some devices use them for unmapped addresses.
        if isinstance(error, GatewayPathError | GatewayTargetError):
            eligible = [
                profile
                for profile in eligible
                if _uses_refusal_code(profile, device_id, error.code)
            ]
            if not eligible:
                raise
    result.sunspec = await _probe_sunspec(link, device_id)
    result.device_identification = await _read_identification(unit)
    if result.sunspec is None:
        reads = _ReadCache(unit)
        scored = [await _score_profile(reads, profile, device_id) for profile in eligible]
        reported = " ".join(result.device_identification.values()).lower()
        candidates = [
            _score_identification(candidate, reported)
            for candidate in scored
            if candidate is not None
        ]
        result.candidates = sorted(candidates, key=lambda candidate: -candidate.points)
    return result


def _score_identification(candidate: Candidate, reported: str) -> Candidate:
    """Add points if the device's identification mentions the profile's vendor or model."""
    vendor, _, model = candidate.profile.name.partition("/")
    # Only use model words with digits, because words such as `hybrid` are too common.
    names = [vendor, *(word for word in model.split("-") if len(word) > 2 and not word.isalpha())]
    named = sum(word in reported for word in names)
    return replace(candidate, points=candidate.points + _LIKELY_SCORE * named)


def _uses_refusal_code(profile: Profile, device_id: int, code: int) -> bool:
    connection = profile.schema.schema_settings.connection
    return connection.unit == device_id and connection.refusal_code == code


def _is_unreachable(error: DeviceError) -> bool:
    """Return whether probing must stop. Some devices merely disconnect at unmapped addresses."""
    return isinstance(error, ConnectionError) and not isinstance(error, LinkLostError)


async def _probe_sunspec(link: Link, device_id: int) -> dict[str, Any] | None:
    device = AsyncDevice(SunSpec, link, device_id, retry=None)
    try:
        values = await device.read(["manufacturer", "model", "firmware"])
    except DeviceError as error:
        if _is_unreachable(error):
            raise
        return None
    return {**values, "models": list(getattr(device, "models", ()))}


async def _read_identification(unit: Unit) -> dict[str, str]:
    """Send Read Device Identification (43/14), which most devices don't support."""
    objects: dict[str, str] = {}
    first: int | None = 0
    for _ in range(_MAX_IDENTIFICATION_RESPONSES):
        if first is None:
            break
        try:
            texts, first = await unit.link.ask(43, first, 2, unit.device_id, None)
        except ModbossError, AttributeError:  # AttributeError: the client doesn't support it
            break
        for number, text in texts.items():
            if (
                number < len(_IDENTIFICATION_OBJECTS)
                and isinstance(text, bytes)
                and text.strip(b"\0 ")
            ):
                objects[_IDENTIFICATION_OBJECTS[number]] = text.decode("latin-1").strip("\0 ")
    return objects


class _ReadCache:
    """Caches register reads, because many profiles probe the same addresses."""

    def __init__(self, unit: Unit) -> None:
        self._unit = unit
        self._read_cache: dict[tuple[str, int, int], list[int] | None] = {}

    async def read(self, mapping: Mapping) -> list[int] | None:
        """Return a mapping's registers, or None if the device fails to return them."""
        key = mapping.object_type, mapping.starting_address, mapping.address_count
        if key not in self._read_cache:
            try:
                self._read_cache[key] = await self._unit.read(*key)
            except DeviceError as error:
                if _is_unreachable(error):
                    raise
                self._read_cache[key] = None
        return self._read_cache[key]


async def _score_profile(reads: _ReadCache, profile: Profile, device_id: int) -> Candidate | None:
    """Score a profile by the plausibility of its registers. Return None if it doesn't match."""
    evidence: dict[str, Any] = {}
    points = refused = 0
    for quantity, mapping in _probe_mappings(profile):
        registers = await reads.read(mapping)
        if registers is None:
            refused += 1
            if refused > 3 and not points:
                return None
            continue
        try:
            value = mapping.decode(registers)
        except ModbossError:
            return None
        if value is None or abs(value) < _ZERO_THRESHOLDS.get(quantity, 1e-9):
            continue  # inconclusive: an unconnected phase, or an inverter at night
        minimum, maximum, weight = _PLAUSIBLE[quantity]
        if minimum <= value <= maximum:
            evidence[mapping.name] = value
            points += weight
            if mapping.codec_name.startswith("float"):
                points += 2  # unrelated registers rarely decode to a plausible float
        else:
            points -= 3
    if points > 0 and device_id > 1 and profile.schema.schema_settings.connection.unit == device_id:
        points += 2  # few devices have this factory default unit ID
    return Candidate(profile, evidence, points) if points > 0 else None


def _probe_mappings(profile: Profile) -> list[tuple[str, Mapping]]:
    """Return the most informative mappings, starting with one per quantity."""
    by_quantity: dict[str, list[Mapping]] = {}
    for name, mapping in profile.schema.mappings.items():
        quantity = _base_quantity(name)
        if quantity in _PLAUSIBLE:
            by_quantity.setdefault(quantity, []).append(mapping)
    order = sorted(by_quantity, key=lambda quantity: -_PLAUSIBLE[quantity][2])
    first_per_quantity = [(quantity, by_quantity[quantity][0]) for quantity in order]
    others = [(quantity, mapping) for quantity in order for mapping in by_quantity[quantity][1:]]
    return [*first_per_quantity, *others][:_MAX_PROBED_VALUES]


def implausible(values: MappingOf[str, Any]) -> list[str]:
    """Return the names of out-of-range values, which suggest a profile for a different model."""
    names = []
    for name, value in values.items():
        quantity = _base_quantity(name)
        if quantity not in _PLAUSIBLE or not isinstance(value, int | float) or value == 0:
            continue
        minimum, maximum, _ = _PLAUSIBLE[quantity]
        if value > maximum or (value < minimum and quantity != "voltage"):
            names.append(name)
    return names


def _base_quantity(name: str) -> str:
    """Return the quantity in a name, without a grid prefix or phase suffix."""
    name = name.removeprefix("grid_")
    head, _, tail = name.rpartition("_")
    name = head if tail in {"l1", "l2", "l3"} else name
    return "temperature" if name.endswith("temperature") else name
