# SPDX-License-Identifier: Apache-2.0
"""Metric definitions. A reporter, such as `Aggregate`, aggregates their values."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields
from fractions import Fraction
from typing import TYPE_CHECKING, Any, ClassVar, Final, Literal  # noqa: TID251 - not for imports

from heliograph._util.public_classes import set_module
from heliograph._util.records import FrozenRecord
from heliograph.catalog._metric_defaults import CARDINALITY_LIMIT, DEFAULT_BUCKETS
from heliograph.catalog._standard_names import Combination, Instrument

type TagType = Literal["string", "int", "float", "number", "bool"]

type Measure = Callable[..., Any]
"""`measure(measurements)` or `measure(measurements, metadata)`, which returns a number."""
type Predicate = Callable[..., Any]
"""`keep(metadata)` or `keep(metadata, measurements)`, which returns a truthy or falsy value."""
type Tagging = Callable[[Mapping[str, Any]], Mapping[str, Any]]
"""`tags(metadata)`, which returns the tags, or a mapping in which to look them up."""
type EventFilter = Mapping[str, Any] | Predicate


@set_module("heliograph.metrics")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Scope(FrozenRecord):
    """The library that a metric belongs to: OpenTelemetry's instrumentation scope."""

    name: str
    version: str | None = None
    schema_url: str | None = None


NO_SCOPE: Final = Scope("heliograph.metrics")
"""The scope of metrics that no catalog declares."""


def is_built_in(scope: Scope) -> bool:
    """Return whether a scope belongs to one of heliograph's own catalogs."""
    return (scope.schema_url or "").startswith("https://heliograph.example/schemas/")


@set_module("heliograph.metrics")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Tag(FrozenRecord):
    """A metadata key used as a metric attribute. Each of its values creates a separate series."""

    key: str
    attribute: str
    """The attribute name under which it is exported."""
    type: TagType | None = None
    """The type to which values are converted. None keeps strings, numbers and booleans as is."""
    required: bool = False
    """Whether every event carries the key. If it is absent, the attribute is omitted."""


@set_module("heliograph.metrics")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Condition(FrozenRecord):
    """A filter condition: the metadata value under `key` must be one of `values`."""

    key: str
    values: tuple[str | int | float | bool, ...]


@set_module("heliograph.metrics")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Definition(FrozenRecord):
    """A metric: an instrument that aggregates one measurement of some events, split by tags.

    Create definitions with `counter`, `sum`, `gauge`, `histogram`, `summary` or
    `from_catalog`, which validate their arguments.
    """

    name: str
    instrument: Instrument
    events: tuple[str, ...]
    measurement: str | Measure | None = None
    """A measurement key or a function. Only a counter may have None, and then counts events."""
    unit: str = "1"
    """UCUM code of the exported values, or empty for a gauge without a unit."""
    factor: Fraction = Fraction(1)
    """The factor that converts a measurement to `unit`."""
    whole: bool = False
    """Whether the measurement is declared as an integer."""
    double: bool = False
    """Whether values are exported as floats even if they are integers."""
    description: str = ""
    tags: tuple[Tag, ...] = ()
    tagging: Tagging | None = None
    """A function that returns all tags, used instead of `tags`."""
    tag_values: Tagging | None = None
    """Transforms the metadata before `tags` are looked up in it."""
    errors: Mapping[str, tuple[tuple[str, bool | Literal["data"]], ...]] = field(
        default_factory=dict
    )
    """The sources of `error.type` for each event, as pairs of a metadata key and whether its value
    is sensitive. With `data` instead, only an `Error` is a failure, and its reason is sensitive."""
    keep: tuple[Condition, ...] = ()
    """An event is recorded if it passes all these tests, or if it fails one when `inverted`."""
    inverted: bool = False
    predicate: Predicate | None = None
    """A filter function used instead of `keep`. `inverted` applies to it too."""
    buckets: tuple[float, ...] = DEFAULT_BUCKETS
    """Upper bounds in `unit`; empty for a summary."""
    exponential: bool = False
    """Whether to use base-2 exponential buckets instead of explicit bounds."""
    monotonic: bool = True
    """For a sum, whether it can only increase. For a histogram, whether it rejects negative
    values."""
    cardinality_limit: int = CARDINALITY_LIMIT
    ended_by: tuple[str, ...] = ()
    """Events that remove the series whose tags match their metadata, including `expired_by`."""
    scope: Scope = NO_SCOPE
    readings: bool = False
    """For a last value: whether every value is exported with its own timestamp."""
    workers: Combination | Literal["live_last"] = "last"
    """For a last value: how the values of several worker processes are combined. `live_last` is
    like `last`, but ignores workers that have exited."""
    bound: frozenset[str] = frozenset()
    """The tag and condition keys whose values come from `heliograph.bind`."""
    statuses: Mapping[str, tuple[tuple[str, int], ...]] = field(default_factory=dict)
    """The HTTP statuses that set `error.type` if `errors` has no failure. For each event, these are
    pairs of a metadata key and the lowest status that is an error."""
    removed_tags: frozenset[str] = frozenset()
    """For a directly recorded metric: attributes that only an earlier release recorded. Shared
    series that have one are not reported, and don't count toward the cardinality limit."""

    __eq__: ClassVar[Callable[..., bool]] = object.__eq__
    __hash__: ClassVar[Callable[..., int]] = object.__hash__

    @property
    def error_type(self) -> bool:
        """Whether the derived tag `error.type` is added."""
        return bool(self.errors)

    if not TYPE_CHECKING:  # pragma: no branch - type checkers must keep rejecting these names

        def _explain_recording(self) -> None:
            """Raise an error that names the event to emit instead."""
            event = self.events[0] if self.events else "EVENT"
            raise AttributeError(
                f"the metric {self.name} has no methods that record values, because it aggregates "
                f"events; call heliograph.execute({event!r}, measurements, metadata), with its "
                "labels in the metadata"
            )

        # prometheus_client's methods. `__getattr__` would slow down every other attribute.
        labels = inc = dec = set = observe = property(_explain_recording)


def values_of(definition: Definition) -> list[object]:
    """Return a definition's fields. Definitions themselves compare by identity."""
    return [getattr(definition, member.name) for member in fields(definition)]
