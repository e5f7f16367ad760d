# SPDX-License-Identifier: Apache-2.0
"""Exports a device's values as events, applying dead bands and reporting missing values."""

from __future__ import annotations

import datetime as dt
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from math import isfinite
from typing import Any, Final, Protocol, cast

from heliograph.apps.gateway._config.alarm_limits import to_finite_float
from heliograph.apps.gateway._config.gateway_config import DeviceConfig, Group
from heliograph.apps.gateway._devices.readings import DeviceReading, Subscribers
from heliograph.apps.gateway._devices.states import States, to_text_value
from heliograph.apps.gateway._events import (
    DEVICE_VALUE,
    STATE_VALUE,
    VALUE_ENDED,
    VALUE_MISSING,
    VALUE_RETURNED,
    DeviceValueMeasurements,
    DeviceValueMetadata,
)
from heliograph.apps.gateway._tags import tag_key
from heliograph.modboss.profiles._vocabulary import QUANTITIES, meaning
lazy from heliograph.modboss import AsyncDevice, Schema, Update

_ROUNDING_MARGIN: Final = 1 + 1e-7
"""Widens a dead band, because in floats, 20.1 - 20.0 exceeds 0.1, but 20.2 - 20.1 doesn't."""
_REPEAT_MARGIN: Final = 0.1
"""The fraction of a poll interval by which a repeat may be early. Without it, jitter would postpone
the repeat by a whole interval whenever `repeat` is a multiple of `every`."""
_NO_VALUE: Final = "the device reports that it has no value"
_NO_TOTAL: Final = (
    f"{_NO_VALUE}, or a lifetime total of 0; if 0 is valid, declare the value's `kind`"
)


def gauges(name: str, value: Any) -> list[tuple[str, float]]:
    """Return the name and number of each series in a value. Non-numeric values have none.

    Each part of a bit field and each list element (numbered from 1) is a separate series.
    Timestamps become seconds since the epoch; naive ones use the process's time zone.
    """
    if isinstance(value, dict):
        return [gauge for key, part in value.items() for gauge in gauges(f"{name}.{key}", part)]
    if isinstance(value, list):
        if all(type(element) is bool for element in value):
            return []  # these are bits, which `states` exports
        return [
            gauge
            for position, element in enumerate(value, 1)
            for gauge in gauges(f"{name}.{position}", element)
        ]
    if isinstance(value, dt.date):
        if not isinstance(value, dt.datetime):
            value = dt.datetime(value.year, value.month, value.day)  # noqa: DTZ001 - a local time
        try:
            return [(name, value.timestamp())]
        except OSError, OverflowError, ValueError:  # the year 1, in some time zones
            return []
    number = to_finite_float(value)
    return [] if number is None else [(name, value if isinstance(value, int) else number)]


def _shared_names(group: Group, groups: Sequence[Group]) -> frozenset[str] | None:
    """Return the names that `group` shares with other groups, or None if it shares them all."""
    names: set[str] = set()
    for other in groups:
        if other is group:
            continue
        if other.names is None:
            return None
        names.update(other.names)
    return frozenset(names if group.names is None else names.intersection(group.names))


def _find_lifetime_totals(schema: type[Schema]) -> list[str]:
    """Return the mappings that only their standard names identify as lifetime totals."""
    return [
        mapping.name
        for mapping in schema.mappings.values()
        if (standard := meaning(mapping.meaning or mapping.name)) is not None
        and QUANTITIES[standard.quantity].hardware == "hw.energy"
        and mapping.kind is None
        and not mapping.writable
    ]


class ValueWatch(Protocol):
    """Receives every change of a value that has alarm limits, before dead bands are applied."""

    def check_limits(self, device: DeviceConfig, mapping: str, value: Any) -> None:
        """Handle a changed value."""

    def cancel_pending(self, device: str, mapping: str | None = None) -> None:
        """Handle a device, or one of its values, becoming unavailable."""


@dataclass(frozen=True, slots=True)
class Missing:
    """A value that is unavailable although its device still responds.

    Attributes:
        since: When it went missing, in seconds since the epoch.
        since_monotonic_ns: The same time, in nanoseconds on the monotonic clock.
        reported: Whether it has been reported as missing.
        deferred: Whether reporting it is suspended until the device's `silent_hours` end.
        repeated: Whether it was impossible before, in which case only the gauge reports it.
    """

    reason: str
    since: float
    since_monotonic_ns: int
    reported: bool = False
    deferred: bool = False
    repeated: bool = False


@dataclass(slots=True)
class ExportedValue:
    """The last exported value of an active series.

    Attributes:
        value: The exported number.
        at: When it was exported, in seconds on the monotonic clock.
        metadata: The event metadata, which is built only once per series.
    """

    value: float
    at: float
    metadata: DeviceValueMetadata


class Values:
    """Emits the events for one device's values.

    A number is exported under its mapping's name. Each part of a bit field or list gets a separate
    series.

    A mapping has three possible states. It is *current* if it has numeric series in `_exported`,
    a textual value in `_states`, or both, as a boolean does. It is *missing* if it is in `missing`.
    Otherwise it hasn't been read yet, or `end` has discarded it. All of this belongs to the device,
    so the groups that read the same mapping share it.
    """

    def __init__(
        self,
        device: AsyncDevice[Any],
        config: DeviceConfig,
        watch: ValueWatch,
        subscribers: Subscribers,
    ) -> None:
        self.missing: dict[str, Missing] = {}
        self.supplied_names: set[str] = set()
        """The mappings that have had a value at least once."""
        self._device = device
        self._config = config
        self._alarm_watch = watch
        self._subscribers = subscribers
        self.reading: DeviceReading = DeviceReading(config.name)
        """The changes that have not been passed to the subscribers yet."""
        self._schema = device.schema
        """The schema in which `_totals` were found. A SunSpec device's changes once it is read."""
        self._totals = _find_lifetime_totals(device.schema)
        self._groups = {group.name: group for group in config.groups}
        self._shared_names = {
            group.name: _shared_names(group, config.groups) for group in config.groups
        }
        self._read_at: dict[str, float] = {}
        """When each value that groups share was last read, in seconds since the epoch."""
        self._tags = {tag_key(name): value for name, value in config.tags.items()}
        self._states = States(config.name, self._tags)
        self._exported: dict[str, ExportedValue] = {}
        """The active numeric series, by name."""
        self._now = 0.0
        """When the latest reading arrived, in seconds on the monotonic clock."""
        self._series_by_mapping: dict[str, Sequence[str]] = {}
        """The series names of each bit field or list, by mapping name."""
        self._repeat_at: dict[str, float] = {}
        """When each group's next unchanged value is due to be exported again."""
        self._republish_after: dict[str, float] = {}
        """When `republish` was called for each mapping, in seconds since the epoch."""

    def take(self, update: Update, *, export_all: bool) -> None:
        """Export a successful update's changed values, or all its values if `export_all` is true.

        Dead bands are applied here rather than by the poller, because alarm limits must be checked
        against every reading.
        """
        update = self._without_zero_totals(update)
        settings = self._groups[update.group.name]
        at_ns = round(update.at * 1e9)
        now = self._now = time.monotonic()
        # The loop runs for every value, so its attribute lookups are done only once.
        limits = self._config.limits
        exported_by_series = self._exported
        bands = {name: band * _ROUNDING_MARGIN for name, band in settings.dead_bands.items()}
        times = update.times
        missing = self.missing
        has_subscribers = bool(self._subscribers)
        changes: list[tuple[DeviceValueMeasurements, DeviceValueMetadata]] = []
        for mapping, value in self._select_values(update, export_all=export_all).items():
            if times:
                at_ns = round(update.read_at(mapping) * 1e9)
            exported = exported_by_series.get(mapping)
            if (
                exported is not None
                and type(value) is float
                and mapping not in limits
                and mapping not in missing
                and isfinite(value)
            ):
                # Fast path for nearly all readings: the next number of an existing series. It is
                # the loop below, specialized for a finite float that has no alarm limit.
                if export_all or abs(value - exported.value) > bands.get(mapping, 0.0):
                    exported.value = value
                    exported.at = now
                    changes.append(({"value": value, "system_time": at_ns}, exported.metadata))
                    if has_subscribers:
                        self._add_to_reading(mapping, value, at_ns, exported.metadata.get("unit"))
                continue
            for series, number in self._process_value(settings, mapping, value, at_ns):
                exported = exported_by_series.get(series)
                if exported is None:
                    exported = exported_by_series[series] = ExportedValue(
                        number, 0.0, self._metadata(mapping, series)
                    )
                elif not export_all and abs(number - exported.value) <= bands.get(mapping, 0.0):
                    continue
                exported.value = number
                exported.at = now
                changes.append(({"value": float(number), "system_time": at_ns}, exported.metadata))
                if has_subscribers:
                    self._add_to_reading(series, number, at_ns, exported.metadata.get("unit"))
        DEVICE_VALUE.execute_many(changes)
        for mapping, reason in update.missing.items():
            at_ns = round(update.at * 1e9)
            self._mark_missing(mapping, str(reason), at_ns, unexpected=True, repeated=reason.again)
        if self._republish_after:
            self._republish_values(update)

    def _without_zero_totals(self, update: Update) -> Update:
        """Replace lifetime totals of 0 with None.

        Many devices report 0 while asleep. A database would take that for a counter reset, and
        count the whole total again.
        """
        if self._schema is not self._device.schema:
            self._schema = self._device.schema
            self._totals = _find_lifetime_totals(self._schema)
        zeros = {name: None for name in self._totals if update.values.get(name) == 0}
        if not zeros:
            return update
        changed = {name: None if name in zeros else value for name, value in update.changed.items()}
        return replace(update, values={**update.values, **zeros}, changed=changed)

    def _select_values(self, update: Update, *, export_all: bool) -> Mapping[str, Any]:
        """Return the values of an update that may have to be exported.

        `update.changed` is relative to the same group's previous reading, but another group may
        have reported a different value since then. That group may even have a newer reading, which
        it took between two of this group's requests. The older one would make a counter fall.
        """
        values = update.values if export_all else update.changed
        shared_names = self._shared_names[update.group.name]
        if shared_names is not None and not shared_names:
            return values
        selected = {}
        for name, value in update.values.items():
            if shared_names is None or name in shared_names:
                read_at = update.read_at(name)
                # The upper bound keeps values from being skipped after the clock has been set back.
                if read_at < self._read_at.get(name, read_at) <= update.at:
                    continue
                self._read_at[name] = read_at
            elif name not in values:
                continue
            selected[name] = value
        return selected

    def republish(self, mapping: str) -> None:
        """Pass a value to the subscribers when it is next read, even if it is unchanged."""
        self._republish_after[mapping] = time.time()

    def _republish_values(self, update: Update) -> None:
        """Add the values that have been read since their `republish` to the pending reading."""
        for mapping, requested_at in list(self._republish_after.items()):
            if mapping not in update.values or update.read_at(mapping) < requested_at:
                continue
            del self._republish_after[mapping]
            at_ns = round(update.read_at(mapping) * 1e9)
            if (textual := self._states.get(mapping)) is not None:
                self._add_to_reading(mapping, textual.value, at_ns)
            value = update.values[mapping]
            for series, number in self._to_series(mapping, value, to_finite_float(value)):
                self._add_to_reading(series, number, at_ns)

    def _add_to_reading(self, series: str, value: Any, at_ns: int, unit: str | None = None) -> None:
        """Add a value to the pending reading for the subscribers."""
        if isinstance(value, int) and series in self._states.exported_at:
            return  # subscribers already get this state by name
        reading = self.reading
        reading.values[series] = value
        reading.at = max(reading.at, at_ns)
        if unit is not None:
            reading.units[series] = unit

    def flush_reading(self) -> None:
        """Pass the pending changes, if any, to the subscribers."""
        if self.reading.values or self.reading.failing:
            reading = self.reading
            self.reading = DeviceReading(self._config.name)
            self._subscribers.publish(reading)

    def repeat(self, update: Update) -> None:
        """Export long-unchanged values again, because a gap would look like an ended series."""
        now = self._now
        group = update.group.name
        if now < self._repeat_at.get(group, 0.0):
            return
        update = self._without_zero_totals(update)
        settings = self._groups[group]
        interval_s = settings.repeat - _REPEAT_MARGIN * min(settings.every, settings.repeat)
        next_repeat_at = now + interval_s
        for mapping, value in update.values.items():
            at_ns = round(update.read_at(mapping) * 1e9)
            if (exported_at := self._states.exported_at.get(mapping)) is not None:
                if now - exported_at >= interval_s:
                    self._add_to_reading(mapping, self._states.repeat(mapping, at_ns).value, at_ns)
                else:
                    next_repeat_at = min(next_repeat_at, exported_at + interval_s)
            for series, number in self._to_series(mapping, value, to_finite_float(value)):
                exported = self._exported.get(series)
                if exported is None:
                    continue
                if now - exported.at >= interval_s:
                    self._export(exported, number, at_ns)
                    self._add_to_reading(series, number, at_ns)
                else:
                    next_repeat_at = min(next_repeat_at, exported.at + interval_s)
        self._repeat_at[group] = next_repeat_at
        self._report_deferred()

    def silence_missing(self) -> None:
        """During `silent_hours`, clear the gauges of the values that went missing earlier."""
        device = self._config.name
        for mapping, missing in self.missing.items():
            if missing.reported and not missing.deferred and self._config.sleeps:
                self.missing[mapping] = replace(missing, deferred=True)
                STATE_VALUE.execute({"missing_now": 0}, {"device": device, "mapping": mapping})

    def _report_deferred(self) -> None:
        """Report the values that are still missing once `silent_hours` have ended."""
        for mapping, missing in self.missing.items():
            if missing.deferred and not self._config.sleeps:
                self.missing[mapping] = replace(missing, deferred=False, reported=True)
                is_new = not (missing.reported or missing.repeated)
                self._report_missing(mapping, missing.reason, log=is_new)

    def end(self, mappings: Iterable[str]) -> None:
        """End the series of mappings that are currently not being read."""
        device = self._config.name
        now = time.time_ns()
        ended: list[str] = []
        for mapping in mappings:
            self._alarm_watch.cancel_pending(device, mapping)
            ended += self._discard(mapping, now)
        if ended and not self._exported and not self._states:
            VALUE_ENDED.execute({}, {"device": device})  # much cheaper than one event per series
            return
        for series in ended:
            VALUE_ENDED.execute({}, {"device": device, "mapping": series})

    def _process_value(
        self, settings: Group, mapping: str, value: Any, at_ns: int
    ) -> Sequence[tuple[str, float]]:
        """Return the name and number of each series in a value, or nothing if it is missing.

        This also checks alarm limits, reports states, and ends series that the value no longer has.
        """
        device = self._config.name
        limits = self._config.limits
        scalar = to_finite_float(value)
        if value is None:
            self._mark_missing(mapping, _NO_TOTAL if mapping in self._totals else _NO_VALUE, at_ns)
            return ()
        if scalar is None and isinstance(value, float | Decimal):
            self._mark_missing(
                mapping, f"the device reports {value}, which is not a finite number", at_ns
            )
            return ()
        self.supplied_names.add(mapping)
        if (missing := self.missing.pop(mapping, None)) is not None and missing.reported:
            if not missing.repeated:
                VALUE_RETURNED.execute(
                    {"since_missing": time.monotonic_ns() - missing.since_monotonic_ns},
                    {"device": device, "mapping": mapping},
                )
            STATE_VALUE.execute({"missing_now": 0}, {"device": device, "mapping": mapping})
        if mapping in limits:
            self._subscribers.call(
                "alarms", device, self._alarm_watch.check_limits, self._config, mapping, value
            )
        if type(value) is not float:
            definition = self._device.schema.mappings[mapping]
            alarms = mapping in limits or getattr(definition.codec, "alarms", False)
            textual = to_text_value(definition, value, alarms=alarms)
            if textual is not None and self._states.take(
                definition, textual, at_ns, log=settings.log
            ):
                self._add_to_reading(mapping, textual.value, at_ns)
        previous_series = self._series_by_mapping.get(mapping, ())
        numbers = self._to_series(mapping, value, scalar)
        for series in previous_series:
            if (
                series not in self._series_by_mapping[mapping]
                and self._exported.pop(series, None) is not None
            ):
                VALUE_ENDED.execute({}, {"device": device, "mapping": series})
                self._add_to_reading(series, None, at_ns)
        return numbers

    def _to_series(
        self, mapping: str, value: Any, scalar: float | None
    ) -> Sequence[tuple[str, float]]:
        """Return one series for a number, or one per part for a composite value."""
        if scalar is None:
            numbers = gauges(mapping, value)
            if isinstance(value, dict | list):
                self._series_by_mapping[mapping] = [name for name, _ in numbers]
            return numbers
        # A state that the device file doesn't name arrives as an integer, but is not a gauge.
        is_textual = type(value) is int and mapping in self._states.exported_at
        return () if is_textual else [(mapping, value if isinstance(value, int) else scalar)]

    def _export(self, exported: ExportedValue, value: float, at_ns: int) -> None:
        """Export a number with the time at which it was read."""
        exported.value = value
        exported.at = self._now
        DEVICE_VALUE.execute({"value": float(value), "system_time": at_ns}, exported.metadata)

    def _metadata(self, mapping: str, series: str) -> DeviceValueMetadata:
        # Tags come from the gateway file, so the generated type doesn't include them.
        metadata = {"device": self._config.name, "mapping": series, **self._tags}
        unit = self._device.schema.mappings[mapping].unit  # SunSpec schemas are per device
        if unit is not None:
            metadata["unit"] = unit
        return cast("DeviceValueMetadata", metadata)

    def _mark_missing(
        self,
        mapping: str,
        reason: str,
        at_ns: int,
        *,
        unexpected: bool = False,
        repeated: bool = False,
    ) -> None:
        """Mark a value as missing and end its series, because its last value is now stale.

        No event is emitted for a value that the device has always reported as unavailable, since
        many devices leave half of their register map empty. Repeated impossible values (`repeated`)
        are not logged.
        """
        device = self._config.name
        previous = self.missing.get(mapping)
        if previous is not None:
            if previous.reason != reason:
                self.missing[mapping] = replace(previous, reason=reason)
            return
        self._alarm_watch.cancel_pending(device, mapping)
        ended = self._discard(mapping, at_ns)
        for series in ended:
            VALUE_ENDED.execute({}, {"device": device, "mapping": series})
        should_report = mapping in self.supplied_names or unexpected
        deferred = should_report and self._config.sleeps
        self.missing[mapping] = Missing(
            reason,
            since=time.time(),
            since_monotonic_ns=time.monotonic_ns(),
            reported=should_report and not deferred,
            deferred=deferred,
            repeated=repeated,
        )
        if should_report and not deferred:
            self._report_missing(mapping, reason, log=not repeated)

    def _report_missing(self, mapping: str, reason: str, *, log: bool) -> None:
        device = self._config.name
        if log:
            VALUE_MISSING.execute({}, {"device": device, "mapping": mapping, "reason": reason})
        STATE_VALUE.execute({"missing_now": 1}, {"device": device, "mapping": mapping})

    def _discard(self, mapping: str, at_ns: int) -> list[str]:
        """Discard a stale value, and return the names of its series."""
        is_textual = self._states.discard(mapping)
        names = self._series_by_mapping.pop(mapping, (mapping,))
        ended = [name for name in names if self._exported.pop(name, None) is not None]
        if is_textual and not ended:
            ended = [mapping]
        for series in ended:
            self._add_to_reading(series, None, at_ns)
        return ended
