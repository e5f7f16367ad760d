# SPDX-License-Identifier: Apache-2.0
"""SunSpec model discovery: finds the `SunS` marker and walks the chain of models after it.

Real devices deviate from the specification in many ways, and each `except` clause here handles one
such deviation. Readable models are kept, and `Chain.notes` explains why the others are not.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from heliograph.modboss._link import Link
from heliograph.modboss._links.demotion import extend_turn
from heliograph.modboss.errors import DeviceError, ModbossError, NotSunSpecError
from heliograph.modboss.faults import (
    CorruptReplyError,
    DeviceBusyError,
    ExceptionReplyError,
    LinkLostError,
    ReplyTimeoutError,
)
from heliograph.modboss.sunspec._models import Group, Point, decoded, model

type Fetch = Callable[[int, int], Awaitable[list[int]]]
"""Reads holding registers, given a starting address and a count."""

UNITS: Final = (1, 126, 71, 2, 3, 240, 200)
"""Factory default unit IDs for SunSpec: 126 for SMA inverters, 71 for Kostal inverters, and 240
and 200 for Fronius meters."""
_PROBE_TIMEOUT_S: Final = 1.0
"""The response timeout while probing unit IDs."""

BASES: Final = (40000, 0, 50000, 40001, 1, 50001, 39999)
"""Possible marker addresses, in search order. The first three are standard, and the others are for
devices whose numbering is off by one."""
_MARKER: Final = [0x5375, 0x6E53]  # "SunS"
_END_MODEL_ID: Final = 0xFFFF
_UNIMPLEMENTED_COUNT: Final = 0xFFFF
_STARTUP_VALUE: Final = 0x8000
"""The value that some devices return for every register for a few seconds after startup."""
_MAX_MODELS: Final = 256
"""Maximum number of models to discover. Large inverters have about 30."""


class ModelInstance(NamedTuple):
    """An instance of a model on a device."""

    number: int
    address: int
    """The address of the model ID, which is followed by the length and then the points."""
    length: int
    """The number of registers after the two-register header."""
    ordinal: int
    """The one-based index among the models with the same ID."""
    counts: dict[str, int]
    """The repeat counts of groups, keyed by the name of the count point."""

    @property
    def points(self) -> range:
        return range(self.address + 2, self.address + 2 + self.length)

    @property
    def key(self) -> str:
        """The model ID, with the index appended for later instances: `203`, `203#2`."""
        return f"{self.number}#{self.ordinal}" if self.ordinal > 1 else str(self.number)


@dataclass(slots=True)
class Chain:
    """The result of model discovery."""

    base: int
    models: list[ModelInstance] = field(default_factory=list)
    manufacturer: str | None = None
    """The manufacturer that the device reports."""
    notes: dict[str, str] = field(default_factory=dict)
    """Why each unreadable model cannot be read, by model key."""
    is_incomplete: bool = False
    """Whether a failed request or the device's startup may have hidden some models."""

    def is_truncation_of(self, other: Chain) -> bool:
        """Return whether this appears to be the same chain, cut short by a failed request."""
        return (
            self.is_incomplete
            and self.manufacturer == other.manufacturer
            and len(self.models) < len(other.models)
            and self.models == other.models[: len(self.models)]
        )

    @property
    def unreadable_models(self) -> dict[str, str]:
        """The notes for published models, excluding unknown ones."""
        return {
            instance.key: self.notes[instance.key]
            for instance in self.models
            if instance.key in self.notes and model(instance.number) is not None
        }


def is_refusal(error: Exception) -> bool:
    """Return whether the device responded but rejected these registers, so others may work."""
    if isinstance(error, DeviceError):
        return error.refusal or isinstance(error, CorruptReplyError)
    return isinstance(error, ModbossError)  # the response had the wrong register count


async def is_register_specific(error: Exception, fetch: Fetch, base: int) -> bool:
    """Return whether an error is specific to the requested registers, not to the whole device.

    For unmapped registers, some devices time out, close the connection or report a device failure.
    In that case, their marker is still readable.
    """
    if is_refusal(error):
        return True
    if isinstance(error, DeviceBusyError):
        return False
    try:
        return await fetch(base, 2) == _MARKER
    except ModbossError:
        return False


async def walk(fetch: Fetch, bases: tuple[int, ...] = BASES) -> Chain:
    """Find a device's marker and discover its models."""
    chain = Chain(await _find_base(fetch, bases))
    address = chain.base + 2
    instance_counts: dict[int, int] = {}
    while address < 0xFFFF and len(chain.models) < _MAX_MODELS:
        try:
            number, length = await _read_header(fetch, address)
        except ModbossError as error:
            # The specification requires an end model (0xFFFF), but some devices reject that read.
            if not (chain.models and await is_register_specific(error, fetch, chain.base)):
                raise
            chain.notes["end"] = f"the chain ends at {address} with an error: {error}"
            chain.is_incomplete = True
            break
        if number in {_END_MODEL_ID, 0}:
            break
        instance_counts[number] = instance_counts.get(number, 0) + 1
        instance = ModelInstance(number, address, length, instance_counts[number], {})
        chain.models.append(instance)
        if reason := await _validate_model(fetch, instance, chain):
            chain.notes[instance.key] = reason
            chain.is_incomplete |= _STARTUP_VALUE in instance.counts.values()
        if number == 1 and chain.manufacturer is None:
            chain.manufacturer = await _read_manufacturer(fetch, instance)
        address += 2 + length
    return chain


async def find_unit(link: Link) -> int | None:
    """Return the first of the default unit IDs that has a SunSpec marker, or None."""
    for device_id in UNITS:
        unit = link.unit(device_id, timeout=_PROBE_TIMEOUT_S)
        for base in BASES[:3]:
            try:
                if await unit.read("holding_register", base, 2) == _MARKER:
                    return device_id
            except ExceptionReplyError as error:
                if not is_refusal(error):
                    break  # the unit is absent
            except LinkLostError, ReplyTimeoutError:
                break
    return None


async def _find_base(fetch: Fetch, bases: tuple[int, ...]) -> int:
    earlier_failure: Exception | None = None
    for base in bases:
        try:
            if await fetch(base, 2) == _MARKER:
                return base
        except (LinkLostError, ReplyTimeoutError) as error:
            # Some devices time out or close the connection for unmapped registers. Tolerate that
            # once; a second failure probably means that the device is unreachable.
            if earlier_failure is not None:
                raise
            earlier_failure = error
            extend_turn()
        except ModbossError as error:
            if not is_refusal(error):
                raise
    addresses = ", ".join(map(str, bases[:3]))
    raise NotSunSpecError(
        f"the device has no SunSpec marker at {addresses}; its SunSpec registers may have another "
        "unit ID (SMA: 126, Kostal: 71) or be turned off in its settings"
    )


async def _read_header(fetch: Fetch, address: int) -> tuple[int, int]:
    """Read a model's ID and length."""
    try:
        number, length = await fetch(address, 2)
    except ModbossError as error:
        if not is_refusal(error):
            raise
        # Some devices have no length after the end marker, and others require two separate reads.
        [number] = await fetch(address, 1)
        length = 0 if number in {_END_MODEL_ID, 0} else (await fetch(address + 1, 1))[0]
    return number, length


async def _read_manufacturer(fetch: Fetch, instance: ModelInstance) -> str | None:
    """Read the manufacturer. Temporary failures propagate, because some signs depend on it."""
    point = Point("Mn", "string", min(16, instance.length))
    if not point.size:
        return None
    try:
        registers = await fetch(instance.address + 2, point.size)
    except ModbossError as error:
        if not is_refusal(error) or isinstance(error, CorruptReplyError):
            raise
        return None
    if set(registers) == {_STARTUP_VALUE}:
        raise DeviceError("the device is starting: it has not identified itself yet")
    manufacturer: str | None = decoded(point, registers)
    return manufacturer


async def _validate_model(fetch: Fetch, instance: ModelInstance, chain: Chain) -> str:
    """Read a model's repeat counts. Return why the model is unreadable, or "" if it is valid."""
    definition = model(instance.number)
    if definition is None:
        return f"model {instance.number} is not among those that the SunSpec Alliance has published"
    group = definition.group
    available = instance.length + 2
    if instance.number != 1 and available < group.size:
        return (
            f"model {instance.key} has {instance.length} registers, but its points need "
            f"{group.size - 2}: the device does not follow that model"
        )
    count_points = _count_points(group)
    address = instance.address
    try:
        for point in group.points:
            if point.name in count_points:
                [count] = await fetch(address, 1)
                instance.counts[point.name] = 0 if count == _UNIMPLEMENTED_COUNT else count
            address += point.size
    except ModbossError as error:
        if not await is_register_specific(error, fetch, chain.base):
            raise
        chain.is_incomplete = True
        return f"the model's repeat counts could not be read: {error}"
    needed = group.size + sum(_group_size(subgroup, instance) for subgroup in group.groups)
    if needed > available and instance.number != 1:
        counts = ", ".join(f"{name} is {count}" for name, count in instance.counts.items())
        return (
            f"model {instance.key} has {instance.length} registers, but {counts}: that does not fit"
        )
    return ""


def _count_points(group: Group) -> set[str]:
    """Return the names of the points that hold repeat counts."""
    names = {subgroup.repeats for subgroup in group.groups if isinstance(subgroup.repeats, str)}
    return names.union(*(_count_points(subgroup) for subgroup in group.groups))


def _group_size(group: Group, instance: ModelInstance) -> int:
    """Return a group's size in registers, including repeats and nested groups."""
    count = (
        instance.counts.get(group.repeats, 0) if isinstance(group.repeats, str) else group.repeats
    )
    return count * (group.size + sum(_group_size(subgroup, instance) for subgroup in group.groups))
