# SPDX-License-Identifier: Apache-2.0
"""The register layout of a SunSpec device, and the planning of read requests for it.

A value and its scale factor are read in the same request whenever they fit, because the device may
change the factor between requests. Reads also include each model's header (ID and length), so that
a changed layout is detected.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from heliograph.modboss.sunspec._model_chain import Chain, ModelInstance
from heliograph.modboss.sunspec._models import (
    BLANK,
    SETTINGS,
    Group,
    Point,
    decoded,
    factor_of,
    model,
    scaled,
)
from heliograph.modboss.sunspec._point_names import PointSource, names_of, units
from heliograph.modboss.sunspec._vendor_quirks import counts_exports_down

MAX_REQUEST_REGISTERS: Final = 125
"""Maximum number of registers per read request."""
_HIDDEN_POINT_TYPES: Final = frozenset({"pad", "sunssf", "count"})
"""Point types that are not exposed as values."""


class PointPlace(NamedTuple):
    """A point and its location on a device."""

    name: str
    """The qualified name, as in `203#2.W` or `160.module.1.DCW`."""
    point: Point
    address: int
    factor: int | None
    """The address of the scale factor, or None if it is absent or constant."""
    instance: ModelInstance

    @property
    def end(self) -> int:
        return self.address + self.point.size


class Window(NamedTuple):
    """The range of registers read by one request."""

    first: int
    end: int
    models: tuple[str, ...]
    """The keys of the models that the range covers."""


@dataclass(frozen=True, slots=True)
class _Value:
    """The source points and the unit of a named value."""

    sources: tuple[PointSource, ...]
    unit: str | None


class Layout:
    """A device's points and values, by name."""

    def __init__(self, chain: Chain) -> None:
        self.chain = chain
        self._counts_exports_down = counts_exports_down(chain.manufacturer)
        readable = [instance for instance in chain.models if instance.key not in chain.notes]
        self.models: dict[str, ModelInstance] = {instance.key: instance for instance in readable}
        self.places: dict[str, PointPlace] = {
            place.name: place for instance in readable for place in _iter_point_places(instance)
        }
        # Unreadable models count too, or the next device would take over their names.
        named = names_of(chain.models, chain.manufacturer)
        self.values: dict[str, _Value] = {}
        used_names: set[str] = set()
        for name, sources in named.items():
            available = tuple(source for source in sources if source.point in self.places)
            if available:
                self.values[name] = _Value(available, units(name))
                used_names.update(source.point for source in available)
        self.default_names: list[str] = list(self.values)
        """The names that are read if none are given."""
        for place in self.places.values():
            if place.point.type in _HIDDEN_POINT_TYPES or place.point.name in {"ID", "L"}:
                continue
            self.values[place.name] = _Value((PointSource(place.name),), place.point.unit)
            if place.name not in used_names and place.instance.number not in SETTINGS:
                self.default_names.append(place.name)

    def expand_names(self, names: Iterable[str]) -> list[str]:
        """Return `names` with each model key replaced by the names of that model's points."""
        expanded: dict[str, None] = {}
        for name in names:
            if name in self.models:
                expanded.update(
                    dict.fromkeys(
                        point_name
                        for point_name in self.values
                        if _model_key_of(point_name) == name
                    )
                )
            else:
                expanded[name] = None
        return list(expanded)

    def plan_windows(
        self,
        names: Iterable[str],
        separate: frozenset[str] = frozenset(),
        headerless: frozenset[str] = frozenset(),
        limit: int = MAX_REQUEST_REGISTERS,
    ) -> list[Window]:
        """Return a minimal list of requests for `names`, each of at most `limit` registers.

        Models in `separate` must not share a request with other models. Models in `headerless`
        must be read without their header.
        """
        spans: dict[str, list[tuple[int, int]]] = {}
        for name in names:
            for source in self.values[name].sources:
                place = self.places[source.point]
                spans.setdefault(place.instance.key, []).extend(_iter_spans(place, limit))
        together: list[tuple[int, int, str]] = []
        windows: list[Window] = []
        for key, model_spans in spans.items():
            address = self.models[key].address
            if key not in headerless:
                model_spans.append((address, address + 2))
            if key in separate:
                windows += _cover_spans([(*span, key) for span in model_spans], limit)
            else:
                together += [(*span, key) for span in model_spans]
        return sorted([*windows, *_cover_spans(together, limit)])

    def common_model_addresses(self) -> range:
        """Return the registers of the common model, which identifies the device."""
        common = self.models.get("1")
        return range(common.address, common.points.stop) if common else range(0)

    def is_within(self, name: str, registers: Container[int]) -> bool:
        """Return whether all of a value's source points are among these addresses."""
        return all(
            self.places[source.point].address in registers for source in self.values[name].sources
        )

    def headers_match(self, registers: Mapping[int, int], window: Window) -> bool:
        """Return whether the model headers in a window still match the discovered layout."""
        for key in window.models:
            instance = self.models[key]
            if window.first <= instance.address and instance.address + 2 <= window.end:
                header = registers[instance.address], registers[instance.address + 1]
                if header != (instance.number, instance.length):
                    return False
        return True

    def find_blank_models(self, registers: Mapping[int, int]) -> frozenset[str]:
        """Return the models that hold only "not implemented" values, as during startup."""
        raw_values = {
            key: {registers[address] for address in instance.points if address in registers}
            for key, instance in self.models.items()
        }
        return frozenset(key for key, values in raw_values.items() if values and values <= BLANK)

    def value(
        self, name: str, registers: Mapping[int, int], blank: Container[str] = frozenset()
    ) -> Any:
        """Return the named value, or None if it is not implemented or its model is in `blank`.

        Raises KeyError if its registers are missing because the device rejected them, and
        ValueError if they cannot be decoded.
        """
        failure: KeyError | None = None
        for source in self.values[name].sources:
            if self.places[source.point].instance.key in blank:
                continue
            try:
                value = self._scale_point(source, registers, "power_factor" in name)
            except KeyError as error:
                failure = error
                continue
            if value is not None:
                return value
        if failure is not None:
            raise failure
        return None

    def _scale_point(
        self, source: PointSource, registers: Mapping[int, int], is_power_factor: bool
    ) -> Any:
        place = self.places[source.point]
        raw_values = [registers[address] for address in range(place.address, place.end)]
        signed = self._counts_exports_down and "Exp" in place.point.name
        value = decoded(place.point, raw_values, signed=signed)
        if value is None:
            return None
        exponent = place.point.factor if isinstance(place.point.factor, int) else 0
        if place.factor is not None:
            factor = factor_of([registers[place.factor]])
            if factor is None:  # the value is meaningless without its scale factor
                return None
            exponent = factor
        exponent += source.shift
        # Power factors are normalized to the range -1 to 1, but some devices report percent.
        if is_power_factor and abs(scaled(value, exponent)) > 1:
            exponent -= 2
        value = scaled(value, exponent)
        return -value if source.negative else value

    def distant_factors(
        self, names: Iterable[str], limit: int = MAX_REQUEST_REGISTERS
    ) -> list[Window]:
        """Return requests for scale factors too far from their values to share a request."""
        addresses: set[int] = set()
        for name in names:
            for source in self.values[name].sources:
                place = self.places[source.point]
                if place.factor is not None and len(list(_iter_spans(place, limit))) > 1:
                    addresses.add(place.factor)
        return _cover_spans([(address, address + 1, "") for address in addresses], limit)

    def unit(self, name: str) -> str | None:
        return self.values[name].unit

    def first(self, name: str) -> PointPlace:
        """Return the preferred source point for a name."""
        return self.places[self.values[name].sources[0].point]


def _model_key_of(name: str) -> str:
    return name.partition(".")[0]


def _iter_spans(place: PointPlace, limit: int) -> Iterator[tuple[int, int]]:
    """Yield the address ranges of a point, each of which must be read in a single request."""
    point_span = (place.address, place.end)
    factor = place.factor
    if factor is None:
        for first in range(*point_span, limit):  # some strings exceed the request size
            yield first, min(first + limit, place.end)
        return
    combined_span = min(place.address, factor), max(place.end, factor + 1)
    if combined_span[1] - combined_span[0] <= limit:
        yield combined_span
    else:  # its model is longer than a request
        yield point_span
        yield factor, factor + 1


def _cover_spans(spans: Sequence[tuple[int, int, str]], limit: int) -> list[Window]:
    """Cover the spans with as few windows as possible, without splitting any span."""
    windows: list[Window] = []
    remaining = sorted(spans)
    while remaining:
        # Greedy: the lowest remaining span must be covered, so the next window starts there.
        start = remaining[0][0]
        covered = [span for span in remaining if span[1] <= start + limit]
        models = tuple(dict.fromkeys(key for _, _, key in covered))
        windows.append(Window(start, max(end for _, end, _ in covered), models))
        remaining = [span for span in remaining if span[1] > start + limit]
    return windows


def _iter_point_places(instance: ModelInstance) -> Iterator[PointPlace]:
    """Yield the points of a model that fit within its reported length."""
    definition = model(instance.number)
    assert definition is not None, "the walk notes unknown models"
    end = min(instance.points.stop, 0x10000)
    for place, _ in _iter_group_places(
        definition.group, instance, instance.key, instance.address, end, {}
    ):
        if place.end <= end and (place.factor is None or place.factor < end):
            yield place
        elif place.point.type == "string" and place.address < end:
            # An old device may have a shorter model 1.
            yield place._replace(point=place.point._replace(size=end - place.address))


def _iter_group_places(
    group: Group,
    instance: ModelInstance,
    prefix: str,
    address: int,
    end: int,
    factors: dict[str, int],
) -> Iterator[tuple[PointPlace, int]]:
    """Yield the points of a group and its nested groups, each with its end address."""
    cursor = address
    addresses = dict(factors)
    for point in group.points:
        addresses[point.name] = cursor
        cursor += point.size
    cursor = address
    for point in group.points:
        factor = addresses.get(point.factor) if isinstance(point.factor, str) else None
        yield (
            PointPlace(f"{prefix}.{point.name}", point, cursor, factor, instance),
            cursor + point.size,
        )
        cursor += point.size
    for subgroup in group.groups:
        count = (
            instance.counts.get(subgroup.repeats, 0)
            if isinstance(subgroup.repeats, str)
            else subgroup.repeats
        )
        number = 0
        while number < count or (subgroup.repeats == 0 and cursor + subgroup.size <= end):
            number += 1
            name = f"{prefix}.{subgroup.name}" + ("" if subgroup.repeats == 1 else f".{number}")
            start_address = cursor
            for place, after in _iter_group_places(
                subgroup, instance, name, cursor, end, addresses
            ):
                yield place, after
                cursor = after
            if cursor == start_address:
                break
