# SPDX-License-Identifier: Apache-2.0
"""Reads a SunSpec device's values, and rediscovers its models when their addresses change."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol

from heliograph.modboss._schemas.device_values import Reading
from heliograph.modboss._schemas.impossible_values import ImpossibleValueFilter, Levels
from heliograph.modboss._schemas.schema import Schema
from heliograph.modboss.errors import (
    DecodeError,
    DeviceError,
    ModbossError,
    NotSunSpecError,
    unknown_names,
)
from heliograph.modboss.sunspec._model_chain import Chain, is_refusal, is_register_specific, walk
from heliograph.modboss.sunspec._register_layout import MAX_REQUEST_REGISTERS, Layout, Window
from heliograph.modboss.sunspec._sunspec_schema import SunSpec

_MAX_CACHED_PLANS: Final = 16
"""Maximum number of cached read plans, more than a gateway needs for one device."""
_MAX_ATTEMPTS: Final = 3
"""Maximum number of attempts if the device's layout keeps changing during a read."""
_REJECTED_RETRY_DELAY_S: Final = 600.0
"""The delay before retrying a model that the device rejected."""
_TIMEOUT_BACKOFF_S: Final = (60.0, 600.0, 3600.0)
"""The backoff after a model causes its first, second or later timeout or disconnect. A retry blocks
all other reads. The first delay is short because the network may have been the cause."""
_FALLBACK_REQUEST_SIZES: Final = (100, 80, 64, 50, 32, 16)
"""Smaller request sizes, in registers, to try if a device rejects the standard 125."""


class Port(Protocol):
    """The I/O interface of a reader."""

    async def fetch(self, address: int, count: int) -> list[int]:
        """Read holding registers outside of an operation."""

    async def read_request(self, schema: type[Schema], options: Mapping[str, Any]) -> list[int]:
        """Read the only mapping of a schema, undecoded."""

    def connection(self) -> object:
        """Return a token that changes with each reconnect, or None while disconnected."""

    def now(self) -> float:
        """Return the time in seconds on a monotonic clock."""


class _Plan(NamedTuple):
    names: tuple[str, ...]
    requests: tuple[tuple[Window, type[Schema]], ...]
    distant_factor_windows: tuple[Window, ...]


class _Suspension(NamedTuple):
    reason: str
    until: float
    """When to retry the model, according to the port's clock."""


class _Registers(dict[int, int]):
    """The registers of one reading by address, with the time at which each was received."""

    def __init__(self) -> None:
        super().__init__()
        self.times: dict[int, float] = {}

    def store(self, first: int, values: Sequence[int]) -> None:
        addresses = range(first, first + len(values))
        self.update(zip(addresses, values, strict=True))
        self.times.update(dict.fromkeys(addresses, time.time()))


class _LayoutChangedError(Exception):
    """The device's layout has changed since discovery."""


class SunSpecReader:
    """Reads a device's values by name. `layout` is None until its models have been discovered."""

    def __init__(self, port: Port) -> None:
        self.layout: Layout | None = None
        self._port = port
        self._connection: object = None
        self._rediscover_at = math.inf
        self._incomplete_discoveries = 0
        self._separate_models: frozenset[str] = frozenset()
        self._headerless_models: frozenset[str] = frozenset()
        self._suspended: dict[str, _Suspension] = {}
        self._timeout_counts: dict[str, int] = {}
        self._max_request_registers = MAX_REQUEST_REGISTERS
        self._constant_registers: dict[int, int] = {}
        self._plans: dict[tuple[str, ...] | None, _Plan] = {}

    async def find(self) -> Layout:
        """Discover the device's models, unless that was already done on this connection."""
        previous = self.layout
        now = self._port.now()
        if (
            previous is None
            or self._port.connection() != self._connection
            or self._rediscover_at < now
        ):
            bases = () if previous is None else (previous.chain.base,)
            chain = await self._walk_chain(bases)
            # Keep models that are unreachable for now, so that their values count as missing.
            is_unchanged = previous is not None and (
                chain == previous.chain or chain.is_truncation_of(previous.chain)
            )
            self.layout = previous if previous and is_unchanged else Layout(chain)
            # Discovery may have opened the connection.
            self._connection = self._port.connection()
            self._schedule_rediscovery(chain, now)
            self.clear_cache()
            # Keep the workarounds for an unchanged device, or it would disconnect us again.
            if previous is None or previous.chain.models != self.layout.chain.models:
                self._separate_models = self._headerless_models = frozenset()
                self._suspended = {}
        if any(suspension.until < now for suspension in self._suspended.values()):
            # Retry rejected models, because some inverters only reject them at night.
            self._suspended = {
                key: suspension
                for key, suspension in self._suspended.items()
                if suspension.until >= now
            }
            self._plans = {}
        return self.layout  # type: ignore[return-value]  # never None at this point

    def clear_cache(self) -> None:
        """Discard the cached common model, and the read plans that rely on it."""
        self._constant_registers = {}
        self._plans = {}

    def _schedule_rediscovery(self, chain: Chain, now: float) -> None:
        """Repeat an incomplete discovery with backoff, because some devices always fail it."""
        if chain.is_incomplete:
            self._rediscover_at = now + _backoff_delay(self._incomplete_discoveries)
            self._incomplete_discoveries += 1
        else:
            self._rediscover_at = math.inf
            self._incomplete_discoveries = 0

    async def _walk_chain(self, bases: tuple[int, ...]) -> Chain:
        if bases:
            try:
                return await walk(self._port.fetch, bases)
            except DeviceError as error:
                if not (is_refusal(error) or isinstance(error, NotSunSpecError)):
                    raise
        return await walk(self._port.fetch)

    async def read(self, names: tuple[str, ...] | None, options: Mapping[str, Any]) -> Reading:
        """Read values by name, or the default set if `names` is None."""
        value_filter = options.get("judge")
        initial_levels = value_filter.copy_levels() if value_filter else None
        for _ in range(_MAX_ATTEMPTS):
            layout = await self.find()
            plan = self._plan(layout, names)
            try:
                registers = await self._read_registers(layout, plan, options)
            except _LayoutChangedError:
                self.layout = None
                continue
            return self._build_reading(layout, plan, names, registers, value_filter, initial_levels)
        raise DeviceError("the device kept changing its SunSpec models during the read")

    def _plan(self, layout: Layout, names: tuple[str, ...] | None) -> _Plan:
        cached = self._plans.get(names)
        if cached is not None:
            return cached
        selected = layout.default_names if names is None else layout.expand_names(names)
        readable = tuple(
            name
            for name in selected
            if name in layout.values
            and any(
                source.point.partition(".")[0] not in self._suspended
                for source in layout.values[name].sources
            )
        )
        # The common model is cached, because it cannot change until the device restarts.
        needed = [name for name in readable if not layout.is_within(name, self._constant_registers)]
        requests = tuple(
            (window, _build_request_schema(window))
            for window in layout.plan_windows(
                needed or readable,
                self._separate_models,
                self._headerless_models,
                self._max_request_registers,
            )
            if not all(model in self._suspended for model in window.models)
        )
        if len(self._plans) >= _MAX_CACHED_PLANS:
            self._plans.clear()
        plan = _Plan(
            tuple(selected),
            requests,
            tuple(layout.distant_factors(readable, self._max_request_registers)),
        )
        self._plans[names] = plan
        return plan

    async def _read_registers(
        self, layout: Layout, plan: _Plan, options: Mapping[str, Any]
    ) -> _Registers:
        registers = _Registers()
        failure: Exception | None = None
        constant = layout.common_model_addresses()
        for window, schema in plan.requests:
            try:
                response = await self._port.read_request(schema, options)
            except ModbossError as error:
                if not await self._is_register_error(layout, error):
                    raise
                if is_refusal(error):
                    await self._check_headers(layout, window)
                failure = error
                await self._split_request(layout, window, registers, options, error)
                continue
            registers.store(window.first, response)
            if not layout.headers_match(registers, window):
                raise _LayoutChangedError
            for model in window.models:
                self._timeout_counts.pop(model, None)
        if not registers and failure is not None:
            raise failure
        for window in plan.distant_factor_windows:
            addresses = range(window.first, window.end)
            response = await self._port.fetch(window.first, len(addresses))
            factors = zip(addresses, response, strict=True)
            if any(registers.get(address, factor) != factor for address, factor in factors):
                raise _LayoutChangedError  # the factor changed, so it is unclear which one applies
        if not self._constant_registers and all(address in registers for address in constant):
            self._constant_registers = {address: registers[address] for address in constant}
            self._plans = {}
        for address, value in self._constant_registers.items():
            registers.setdefault(address, value)
        return registers

    async def _check_headers(self, layout: Layout, window: Window) -> None:
        """Detect a request that was rejected because its models have moved or become shorter."""
        for key in window.models:
            instance = layout.models[key]
            try:
                header = await self._port.fetch(instance.address, 2)
            except ModbossError:
                self._rediscover_at = -math.inf  # the chain may now end before this address
                continue
            if header != [instance.number, instance.length]:
                raise _LayoutChangedError

    async def _split_request(
        self,
        layout: Layout,
        window: Window,
        registers: _Registers,
        options: Mapping[str, Any],
        error: Exception,
        *,
        is_retry: bool = False,
    ) -> None:
        """Retry a failed request in smaller parts, and remember the workaround that succeeds.

        Some devices have a lower limit on request size. Others reject a request that spans two
        models, or that includes both a model's header and its points, or reject an entire model.
        """
        self._plans = {}
        refused = is_refusal(error)
        if refused and (chunks := await self._read_in_chunks(window)):
            registers.update(chunks)
            registers.times.update(chunks.times)
            return
        if len(window.models) > 1:
            self._separate_models |= set(window.models)
            parts = [
                _clip_to_model(layout, window, model)
                for model in window.models
                if model not in self._suspended
            ]
        else:
            [model] = window.models
            address = layout.models[model].address
            is_headerless = model in self._headerless_models or window.first > address
            is_last_resort = is_headerless if refused else is_retry
            if is_last_resort:
                self._suspend_model(model, error, is_timeout=not refused)
                return
            parts = [window]
            if refused:
                self._headerless_models |= {model}
                parts = [window._replace(first=address + 2)]
        for part in parts:
            try:
                response = await self._port.read_request(_build_request_schema(part), options)
            except ModbossError as part_error:
                if not await self._is_register_error(layout, part_error):
                    raise
                await self._split_request(
                    layout, part, registers, options, part_error, is_retry=True
                )
                continue
            registers.store(part.first, response)

    def _suspend_model(self, model: str, error: Exception, *, is_timeout: bool) -> None:
        """Stop requesting a model until its backoff expires."""
        delay = _REJECTED_RETRY_DELAY_S
        if is_timeout:
            timeouts = self._timeout_counts.get(model, 0)
            self._timeout_counts[model] = timeouts + 1
            delay = _backoff_delay(timeouts)
        self._suspended[model] = _Suspension(str(error), self._port.now() + delay)

    async def _is_register_error(self, layout: Layout, error: Exception) -> bool:
        return await is_register_specific(error, self._port.fetch, layout.chain.base)

    async def _read_in_chunks(self, window: Window) -> _Registers:
        """Try to read a window with smaller requests. The result is empty if that doesn't help."""
        length = window.end - window.first
        for limit in (self._max_request_registers, *_FALLBACK_REQUEST_SIZES):
            if not (limit < length and limit <= self._max_request_registers):
                continue
            registers = _Registers()
            try:
                for first in range(window.first, window.end, limit):
                    count = min(limit, window.end - first)
                    registers.store(first, await self._port.fetch(first, count))
            except ModbossError as error:
                if not is_refusal(error):
                    raise
                if registers:  # this size works, so the registers are rejected for another reason
                    return _Registers()
                continue
            self._max_request_registers = limit
            return registers
        return _Registers()

    def _build_reading(
        self,
        layout: Layout,
        plan: _Plan,
        names: tuple[str, ...] | None,
        registers: _Registers,
        value_filter: ImpossibleValueFilter | None,
        initial_levels: Levels | None,
    ) -> Reading:
        values: dict[str, Any] = {}
        times: dict[str, float] = {}
        refused: dict[str, object] = {}
        undecoded: dict[str, Exception] = {}
        if names is not None:
            self._check_names(layout, plan.names)
        else:
            refused.update(layout.chain.unreadable_models)
        blank = layout.find_blank_models(registers)
        for name in plan.names:
            if name not in layout.values:
                refused[name] = layout.chain.notes.get(
                    name.partition(".")[0], "none of its SunSpec models has it"
                )
                continue
            try:
                values[name] = layout.value(name, registers, blank)
                address = layout.first(name).address
                if address in registers.times:  # cached common model values have no timestamp
                    times[name] = registers.times[address]
            except KeyError:
                model = layout.first(name).instance.key
                suspension = self._suspended.get(model)
                refused[name] = (
                    "the device refused its registers" if suspension is None else suspension.reason
                )
            except ValueError as error:
                place = layout.first(name)
                undecoded[name] = DecodeError(
                    name, "holding_register", place.address, None, str(error)
                )
        if value_filter:
            for name, value in list(values.items()):
                address = layout.first(name).address
                impossible = value_filter.refuse(
                    name, "holding_register", address, value, initial_levels
                )
                if impossible is not None:
                    undecoded[name] = impossible
                    del values[name]
        return Reading(values, refused, undecoded, times)

    def _check_names(self, layout: Layout, names: Iterable[str]) -> None:
        unknown = [
            name
            for name in names
            if name not in layout.values
            and name not in SunSpec.mappings
            and name.partition(".")[0] not in layout.chain.notes
        ]
        if unknown:
            raise unknown_names(unknown, "sunspec", layout.values)


def _backoff_delay(earlier_failures: int) -> float:
    return _TIMEOUT_BACKOFF_S[min(earlier_failures, len(_TIMEOUT_BACKOFF_S) - 1)]


def _clip_to_model(layout: Layout, window: Window, model: str) -> Window:
    instance = layout.models[model]
    end = min(window.end, instance.points.stop)
    return Window(max(window.first, instance.address), end, (model,))


def _build_request_schema(window: Window) -> type[Schema]:
    """Wrap a request in a schema, so that it is retried and instrumented like any other read."""
    return Schema.from_mappings(
        "sunspec",
        [
            {
                "name": ", ".join(window.models),
                "type": "holding_register",
                "address": range(window.first, window.end),
            }
        ],
    )
