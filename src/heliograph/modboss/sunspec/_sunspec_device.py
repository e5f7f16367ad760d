# SPDX-License-Identifier: Apache-2.0
"""Synchronous and async SunSpec clients."""

from __future__ import annotations

import time
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from heliograph._util.async_waiting import sleep
from heliograph._util.public_classes import set_module
from heliograph.modboss import _operations as operations
from heliograph.modboss._device import AsyncDevice, Device, _to_pairs, copy_args_doc
from heliograph.modboss._engine.attempts import run_without_loop
from heliograph.modboss._engine.retrying import RetryPolicy
from heliograph.modboss._link import Link
from heliograph.modboss._object_types import ObjectType
from heliograph.modboss._operations import Name, Values
from heliograph.modboss._schemas.device_values import Reading
from heliograph.modboss._schemas.schema import Schema
from heliograph.modboss.errors import (
    DeviceError,
    NotWritableError,
    OptionError,
    UnknownNamesError,
    WrongCountError,
)
from heliograph.modboss.fields import Field
from heliograph.modboss.sunspec._models import Point, factor_of
from heliograph.modboss.sunspec._reader import Port, SunSpecReader
from heliograph.modboss.sunspec._register_layout import Layout, PointPlace
from heliograph.modboss.sunspec._sunspec_schema import SunSpec, schema_of

_IGNORED_OPTIONS = ("on_refusal", "refusals", "on_decode_error", "max_gap", "decode", "debug")
"""Read options that are ignored, because a SunSpec device always returns whatever is readable."""
_NO_BIT_WRITES = "all bits of a SunSpec point are written at once; use write"


def _connection(link: Link) -> object:
    """Return a token that changes with each new connection.

    The token is constant for links that reconnect routinely. In that case, a replaced device is
    only detected by the model headers, which every read checks.
    """
    if link.transport is None or link.close_after is not None or link._connects_per_request:
        return True
    return link._connected_at if link.connected else None


def _requested_names(names: Name | Iterable[Name]) -> tuple[tuple[str, ...] | None, bool]:
    """Return the requested names (None for the default set), and whether one value is wanted."""
    if isinstance(names, str | Field):
        name = names.name if isinstance(names, Field) else names
        if name == "all":
            return None, False
        is_model = name.replace("#", "").isdecimal()  # such as "203" or "203#2"
        return (str(name),), not is_model
    return tuple(map(_resolve_name, names)), False


def _build_result(reading: Reading, names: tuple[str, ...] | None, single: bool) -> Any:
    return reading[names[0]] if single and names else reading


def _merge_options(defaults: Mapping[str, Any], overrides: Mapping[str, Any]) -> dict[str, Any]:
    options = {
        name: value
        for name, value in {**defaults, **overrides}.items()
        if name not in _IGNORED_OPTIONS
    }
    if "max_attempts" in overrides and "retry" not in overrides:
        options["retry"] = None
    return options


class _DiscoveryMixin:
    """A mixin that exposes the results of model discovery."""

    _reader: SunSpecReader

    @property
    def models(self) -> tuple[str, ...]:
        """The device's models, as in `("1", "103", "203")`. Empty before the first read."""
        layout = self._reader.layout
        return () if layout is None else tuple(instance.key for instance in layout.chain.models)

    @property
    def notes(self) -> Mapping[str, str]:
        """Why each unreadable model cannot be read. Empty before the first read."""
        layout = self._reader.layout
        return {} if layout is None else dict(layout.chain.notes)


@set_module("heliograph.modboss.sunspec")
class AsyncSunSpecDevice(_DiscoveryMixin, AsyncDevice[SunSpec]):
    """An async SunSpec device, created by `AsyncDevice(SunSpec, ...)`.

    Values that are rejected or undecodable don't prevent others from being read. `read` returns a
    `Reading`, whose `missing` attribute has the reasons.
    """

    finds_names = True

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._reader = SunSpecReader(_AsyncPort(self))

    def read(
        self, names: Name | Iterable[Name] = "all", **options: Any
    ) -> Coroutine[Any, Any, Any]:
        """Read values by name.

        Args:
            names: A name, several names, or `"all"`, which excludes settings models. A model ID
                selects all of that model's points.
            options: The retry and context options of `AsyncDevice.read`.
        """
        return self._read(*_requested_names(names), options)

    def reading(
        self, names: Name | Iterable[Name] = "all", **options: Any
    ) -> Callable[[], Coroutine[Any, Any, Any]]:
        """Prepare a read for repeated use."""
        return partial(self._read, *_requested_names(names), options)

    async def registers(self) -> dict[ObjectType, list[range]]:
        """Discover the device's models and return their address range, for a register dump."""
        chain = (await self._reader.find()).chain
        end = max((instance.points.stop for instance in chain.models), default=chain.base + 2)
        return {"holding_register": [range(chain.base, min(end + 2, 0x10000))]}

    async def writable(self, names: Iterable[Name]) -> type[Schema]:
        """Return the schema that `write` would currently use for these points.

        Raises:
            UnknownNamesError: The device doesn't have some of the points.
            NotWritableError: Some of the points are read-only.
            DeviceError: The device did not respond.
        """
        schema = await writable_schema(
            self._reader, _AsyncPort(self), list(map(_resolve_name, names))
        )
        self._update_schema()
        return schema

    async def write(self, values: Values, *, verify: bool = False, **options: Any) -> None:
        """Write points by name, using the device's current scale factors.

        Adjacent points are written in one request, in address order.

        Args:
            values: Values by name, such as `{"123.WMaxLimPct": 60, "123.WMaxLim_Ena": "ENABLED"}`.
            verify: Whether to read the values back and compare them.
            options: The options of `AsyncDevice.write`.

        Raises:
            UnknownNamesError: The device doesn't have some of the points. Nothing was written.
            NotWritableError: Some of the points are read-only. Nothing was written.
            ModbossError: See `AsyncDevice.write`.
        """
        pairs = _to_pairs(values)
        schema = await self.writable([name for name, _ in pairs])
        plain_device: AsyncDevice[Any] = AsyncDevice(schema, self.link, **_write_options(self))
        plain_device.unit = self.unit
        await plain_device.write(pairs, verify=verify, **options)

    def _register_address(self, name: Name) -> int:  # noqa: ARG002 - no point supports bit writes
        raise OptionError(_NO_BIT_WRITES)

    async def _read(
        self, names: tuple[str, ...] | None, single: bool, options: Mapping[str, Any]
    ) -> Any:
        reading = await self._reader.read(names, _merge_options(self._read_options, options))
        self._update_schema()
        return _build_result(reading, names, single)

    def _update_schema(self) -> None:
        _update_schema(self, self._reader)


@set_module("heliograph.modboss.sunspec")
class SunSpecDevice(_DiscoveryMixin, Device[SunSpec]):
    """A synchronous SunSpec device, created by `Device(SunSpec, ...)`."""

    finds_names = True

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._reader = SunSpecReader(_SyncPort(self))

    def writable(self, names: Iterable[Name]) -> type[Schema]:
        """Return the schema that `write` would currently use for these points.

        Raises:
            UnknownNamesError: The device doesn't have some of the points.
            NotWritableError: Some of the points are read-only.
            DeviceError: The device did not respond.
        """
        schema = run_without_loop(
            writable_schema(self._reader, _SyncPort(self), list(map(_resolve_name, names)))
        )
        _update_schema(self, self._reader)
        return schema

    @copy_args_doc(AsyncSunSpecDevice.write)
    def write(self, values: Values, *, verify: bool = False, **options: Any) -> None:
        """Write points by name, using the device's current scale factors.

        Adjacent points are written in one request, in address order.
        """
        pairs = _to_pairs(values)
        schema = self.writable([name for name, _ in pairs])
        plain_device: Device[Any] = Device(schema, self.link, **_write_options(self))
        plain_device.unit = self.unit
        plain_device.write(pairs, verify=verify, **options)

    def _register_address(self, name: Name) -> int:  # noqa: ARG002 - no point supports bit writes
        raise OptionError(_NO_BIT_WRITES)

    @copy_args_doc(AsyncSunSpecDevice.read)
    def read(self, names: Name | Iterable[Name] = "all", **options: Any) -> Any:
        """Read values by name."""
        requested, single = _requested_names(names)
        reading = run_without_loop(
            self._reader.read(requested, _merge_options(self._read_options, options))
        )
        _update_schema(self, self._reader)
        return _build_result(reading, requested, single)


def _resolve_name(name: Name) -> str:
    return name.name if isinstance(name, Field) else name


def _write_options(device: AsyncDevice[Any] | Device[Any]) -> dict[str, Any]:
    """Return the options that make another device object on the link write like this one."""
    options = device._options
    return {
        "device_id": device.unit.device_id,
        "name": device.name,
        **{option: options[option] for option in ("retry", "on_refusal", "context")},
    }


def _update_schema(device: Any, reader: SunSpecReader) -> None:
    """Update a device's schema to match the discovered layout."""
    if reader.layout is not None and getattr(device, "_layout", None) is not reader.layout:
        device._layout = reader.layout
        device.schema = schema_of(reader.layout)
        device.link.probe_histories[device.unit.device_id].reads.add_schema(device.schema)


class _AsyncPort:
    """The async implementation of `Port`."""

    def __init__(self, device: Any) -> None:
        self._device = device

    def now(self) -> float:
        return time.monotonic()

    def connection(self) -> object:
        return _connection(self._device.link)

    async def fetch(self, address: int, count: int) -> list[int]:
        policy: RetryPolicy | None = self._device._read_options["retry"]
        attempt = 0
        while True:
            attempt += 1
            try:
                registers = await self._read("holding_register", address, count)
            except DeviceError as error:
                if policy is None or attempt >= policy.attempts or not policy.retries(error):
                    raise
                await self._sleep(policy.pause(attempt))
            else:
                if len(registers) != count:
                    raise WrongCountError("holding_register", address, count, len(registers))
                return registers

    async def read_request(self, schema: type[Schema], options: Mapping[str, Any]) -> list[int]:
        [name] = schema.mappings
        response = await operations.aread(schema, [name], self._read, decode=False, **options)
        return _as_list(response[name])

    async def _read(self, object_type: ObjectType, address: int, count: int) -> list[int]:
        registers: list[int] = await self._device.unit.read(object_type, address, count)
        return registers

    async def _sleep(self, seconds: float) -> None:
        await sleep(seconds)


class _SyncPort(_AsyncPort):
    """The blocking implementation of `Port`. Its coroutines never suspend."""

    async def read_request(self, schema: type[Schema], options: Mapping[str, Any]) -> list[int]:
        [name] = schema.mappings
        read = self._device._read_block
        return _as_list(operations.read(schema, [name], read, decode=False, **options)[name])

    async def _read(self, object_type: ObjectType, address: int, count: int) -> list[int]:
        registers: list[int] = self._device._read_block(object_type, address, count)
        return registers

    async def _sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - nothing else runs here


def _as_list(value: Any) -> list[int]:
    return value if isinstance(value, list) else [value]


def _device_type(base: type[Any]) -> type[Any]:
    return SunSpecDevice if issubclass(base, Device) else AsyncSunSpecDevice


SunSpec._device_type = staticmethod(_device_type)


_MAX_ATTEMPTS: Final = 3
"""Maximum number of attempts if the device's layout keeps changing before a write."""
_CODECS: Final = {"string": "utf8", "ipaddr": "ipv4", "ipv6addr": "ipv6", "eui48": "eui48"}
_FLOATS: Final = ("float32", "float64")


async def writable_schema(reader: SunSpecReader, port: Port, names: Sequence[str]) -> type[Schema]:
    """Build a schema for writing these points at their current addresses and scale factors.

    The scale factors and model headers are read again first. If they had changed since the last
    read, the write would otherwise send a wrong value or go to the wrong register.
    """
    for _ in range(_MAX_ATTEMPTS):
        layout = await reader.find()
        places = _locate_points(layout, names)
        if "1.DA" in places:  # the only writable point of the cached common model
            reader.clear_cache()
        for instance in {place.instance.key: place.instance for place in places.values()}.values():
            if await port.fetch(instance.address, 2) != [instance.number, instance.length]:
                reader.layout = None
                break
        else:
            return Schema.from_mappings(
                "sunspec",
                [
                    _build_mapping(name, place, await _current_exponent(port, place))
                    for name, place in places.items()
                ],
            )
    raise DeviceError("the device kept changing its SunSpec models before the write")


def _locate_points(layout: Layout, names: Sequence[str]) -> dict[str, PointPlace]:
    if unknown := [name for name in names if name not in layout.values]:
        available = ", ".join(layout.models)
        raise UnknownNamesError(unknown, "sunspec", f"the device has the models {available}")
    places = {name: layout.first(name) for name in names}
    if read_only := [name for name, place in places.items() if not place.point.writable]:
        raise NotWritableError(read_only, "sunspec")
    return places


async def _current_exponent(port: Port, place: PointPlace) -> int | None:
    """Return a point's current scale factor, or None if the point is unscaled."""
    if place.factor is None:
        return place.point.factor if isinstance(place.point.factor, int) else None
    registers = await port.fetch(place.factor, 1)
    try:
        factor = factor_of(registers)
    except ValueError:
        factor = None
    if factor is None:
        raise DeviceError(
            f"the device has no valid scale factor for {place.name}, so the value cannot be encoded"
        )
    return factor


def _build_mapping(name: str, place: PointPlace, exponent: int | None) -> dict[str, Any]:
    """Convert a point to an ordinary mapping, whose codec validates written values."""
    mapping_options: dict[str, Any] = {
        "name": name,
        "type": "holding_register",
        "address": range(place.address, place.end),
        "mode": "rw",
        "unit": place.point.unit,
        **_encoding_options(place.point),
    }
    if exponent is not None:
        mapping_options["scale"] = f"1e{exponent}"
    return mapping_options


def _encoding_options(point: Point) -> dict[str, Any]:
    kind = point.type
    bits = 16 * point.size
    if kind in _CODECS:
        return {"codec": _CODECS[kind]}
    if kind in _FLOATS:
        return {"codec": kind}
    if kind.startswith("int"):
        return {"codec": kind, "missing": -1 << bits - 1}
    sentinel = (1 << bits) - 1
    if kind.startswith("enum") and point.symbols:
        names = {number: name for name, number in point.symbols.items()}
        return {"enum": names, "unlisted": "number", "missing": sentinel}
    if kind.startswith("bitfield"):
        names = {bit: name for name, bit in point.symbols.items()}
        return {"flags": names or {0: "bit0"}, "missing": sentinel}
    return {"codec": f"uint{bits}", "missing": sentinel}
