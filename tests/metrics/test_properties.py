# SPDX-License-Identifier: Apache-2.0
"""For arbitrary events, nothing raises, and the fast path agrees with the slow path."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from decimal import Decimal
from enum import Enum, StrEnum
from functools import cache
from http import HTTPMethod, HTTPStatus
from pathlib import PurePosixPath
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heliograph import Error, Ok, Telemetry, metrics
from heliograph.catalog import Catalog
from heliograph.catalog._find import load_installed
from heliograph.metrics import Aggregate, Definition, from_catalog
from heliograph.metrics._definitions import Tag
from heliograph.testing.reporters import reported

EVENT = "a.b"


class Hostile:
    __hash__ = None  # type: ignore[assignment]  # to be unhashable is the point

    def __getattribute__(self, name: str) -> Any:
        raise RuntimeError(name)

    def __eq__(self, other: object) -> bool:
        raise RuntimeError("no comparison")


class Text(str):
    __slots__ = ()

    def __str__(self) -> str:
        return "something else"


class Shouted(StrEnum):
    GET = "get"

    @property
    def value(self) -> str:
        return self._value_.upper()


def member_of(value: object) -> Enum:
    """Return an enum member that has this value."""
    [member] = Enum("Wrapper", {"MEMBER": value})
    return member


# Many of these compare equal, but convert to different tags.
PLAIN = [
    *("", "get", "GET", "1", "true", "x" * 5000, "\udc80", "https://user:secret@example.com/a"),
    *(0, 0.0, -0.0, False, 1, 1.0, True, 200, 2.5, 2**63, 10**400, float("nan"), None, (1,)),
    *(Text(""), Text("get"), Decimal(1), Decimal("1.0"), UUID(int=7), PurePosixPath("a")),
    *(HTTPMethod.GET, HTTPStatus.OK, Shouted.GET),
]
CONVERTED = [*PLAIN, *map(member_of, PLAIN)]
ANYTHING = st.recursive(
    st.one_of(
        st.none(),
        st.booleans(),
        st.integers(),
        st.integers(min_value=-2, max_value=2),
        st.just(10**400),
        st.floats(),
        st.text(max_size=5),
        st.characters(categories=["Cs"]),
        st.sampled_from(["a", "b", "1", "x" * 5000, Text("a")]),
        st.binary(max_size=3),
        st.builds(Hostile),
        st.sampled_from([ValueError("x"), KeyError(), Ok(1), Error("busy"), Error(OSError())]),
    ),
    lambda inner: st.one_of(
        st.lists(inner, max_size=2),
        st.dictionaries(st.text(max_size=2), inner, max_size=2),
        st.builds(Error, inner),
    ),
    max_leaves=3,
)
NUMBERS = st.one_of(st.integers(0, 9), st.floats(0, 9), st.just(1), ANYTHING)
TAGS = st.one_of(st.sampled_from(["a", "b", 1, True, 1.0]), st.sampled_from(CONVERTED), ANYTHING)


def definitions(**options: Any) -> list[Definition]:
    tags = {"tags": ["x", "y"], **options}
    return [
        metrics.counter("m.counter", event=EVENT, **tags),
        replace(metrics.counter("m.measured", event=EVENT, **tags), measurement="m"),
        metrics.sum("m.sum", event=EVENT, measurement="m", **tags),
        metrics.sum("m.updown", event=EVENT, measurement="n", monotonic=False, **tags),
        metrics.last_value("m.last", event=EVENT, measurement="n", **tags),
        metrics.histogram("m.hist", event=EVENT, measurement="m", buckets=[1, 2, 5], **tags),
        metrics.histogram("m.unit", event=EVENT, measurement="m", unit="ms",
                          measurement_unit="s", buckets=[1, 2000], **tags),
        metrics.histogram("m.exp", event=EVENT, measurement="m", buckets="exponential", **tags),
        metrics.summary("m.summary", event=EVENT, measurement="m", **tags),
        metrics.counter("m.error", event=EVENT, tags=["x", "error.type"],
                        tag_values=options.get("tag_values")),
        metrics.counter("m.few", event=EVENT, tags=["x"], cardinality_limit=2,
                        tag_values=options.get("tag_values")),
        metrics.sum("m.kept", event=EVENT, measurement="m", keep={"x": ["a", "b"]}, **tags),
        metrics.sum("m.dropped", event=EVENT, measurement="m", drop={"x": 1}, **tags),
    ]  # fmt: skip


def normal(aggregate: Aggregate) -> Any:
    said = reported(aggregate.collect())
    return {
        name: sorted(
            [(sorted((k, type(v).__name__, v) for k, v in t.items()), repr(v)) for t, v in series],
            key=repr,
        )
        for name, series in said.items()
    }


@pytest.mark.thorough
@given(
    st.lists(
        st.tuples(
            st.fixed_dictionaries({}, optional={"m": NUMBERS, "n": NUMBERS}),
            st.fixed_dictionaries({}, optional={"x": TAGS, "y": TAGS, "result": ANYTHING}),
        ),
        max_size=8,
    )
)
@settings(max_examples=100)
def test_fast_path_agrees_with_the_slow_path(events: Any) -> None:
    telemetry = Telemetry()
    fast = Aggregate(definitions(), telemetry=telemetry, exemplar=lambda: (1, 2))
    # A function forces a definition onto the slow path.
    slow = Aggregate(definitions(tag_values=lambda metadata: metadata), telemetry=telemetry)
    fast.attach()
    slow.attach()
    for measurements, metadata in events:
        telemetry.execute(EVENT, measurements, metadata)
    assert normal(fast) == normal(slow)
    assert fast.skipped == slow.skipped
    assert all(info.failures == 0 for info in telemetry.list_handlers())
    for metric in fast.collect("delta"):
        for point in metric.points:
            for value in point.attributes.values():
                assert type(value) in {str, int, float, bool}
                if isinstance(value, str):
                    assert len(value) <= 1024
                    value.encode()  # or it cannot be exported


@pytest.mark.parametrize("kind", [None, "string", "int", "float", "number", "bool"])
@pytest.mark.parametrize("limit", [3, 1000])
@pytest.mark.parametrize("values", [CONVERTED, CONVERTED[::-1]], ids=["forward", "backward"])
def test_converted_tags_have_the_same_series_on_both_paths(
    kind: Any, limit: int, values: list[Any]
) -> None:
    telemetry = Telemetry()
    counter = metrics.counter("m.counter", event=EVENT, cardinality_limit=limit)
    counter = replace(counter, tags=(Tag("x", "x", kind),))
    with_function = replace(counter, tag_values=lambda metadata: metadata)

    with (
        Aggregate([counter], telemetry=telemetry) as fast,
        Aggregate([with_function], telemetry=telemetry) as slow,
    ):
        for value in values * 2:
            telemetry.execute(EVENT, {}, {"x": value})

    assert sum(int(count) for _, count in normal(fast)["m.counter"]) == 2 * len(values)
    assert normal(fast) == normal(slow)
    assert fast.skipped == slow.skipped


@cache
def installed() -> Catalog:
    return Catalog(load_installed())


@cache
def keys() -> tuple[list[str], list[str]]:
    events = installed().events.values()
    measurements = {use.key for event in events for use in event.measurements}
    metadata = {use.key for event in events for use in event.metadata}
    return sorted(measurements), sorted(metadata)


@pytest.mark.slow
@given(data=st.data())
@settings(max_examples=60)
def test_no_event_of_any_catalog_makes_its_metrics_raise(data: Any) -> None:
    telemetry = Telemetry()
    measured, told = keys()
    with Aggregate(from_catalog(installed()), telemetry=telemetry) as aggregate:
        for event in data.draw(st.lists(st.sampled_from(sorted(aggregate.handlers)), max_size=5)):
            spec = installed().events[event]
            one = {use.key: NUMBERS for use in spec.measurements}
            two = {use.key: TAGS for use in spec.metadata}
            measurements = data.draw(
                st.one_of(st.fixed_dictionaries({}, optional=one), ANYTHING,
                          st.dictionaries(st.sampled_from(measured), NUMBERS, max_size=3))
            )  # fmt: skip
            metadata = data.draw(
                st.one_of(st.fixed_dictionaries({}, optional=two), ANYTHING,
                          st.dictionaries(st.sampled_from(told), TAGS, max_size=3))
            )  # fmt: skip
            telemetry.execute(event, measurements, metadata)
        assert all(info.failures == 0 for info in telemetry.list_handlers())
        aggregate.collect("delta")


class RecordingSinks:
    """Records readings, individually or in batches."""

    def __init__(self) -> None:
        self.readings: list[tuple[str, int, float]] = []

    def __call__(self, _: Definition, tags: Mapping[str, Any]) -> Callable[[int, float], None]:
        return lambda time, value: self.readings.append((repr(tags), time, value))

    def together(self, readings: Sequence[tuple[Any, int, float]]) -> None:
        for take, time, value in readings:
            take(time, value)


@pytest.mark.thorough
@given(
    st.lists(
        st.tuples(
            st.fixed_dictionaries({"system_time": st.just(7)}, optional={"m": NUMBERS}),
            st.fixed_dictionaries({}, optional={"x": TAGS, "y": TAGS}),
        ),
        max_size=8,
    )
)
@settings(max_examples=100)
def test_batch_is_equivalent_to_single_events(events: Any) -> None:
    telemetry = Telemetry()
    kept = [
        metrics.last_value("m.level", event=EVENT, measurement="m", tags=["x"], readings=True),
        *definitions(),
    ]
    taken = RecordingSinks(), RecordingSinks()
    singly, together = (Aggregate(kept, telemetry=telemetry, readings=each) for each in taken)
    with singly:
        for measurements, metadata in events:
            telemetry.execute(EVENT, measurements, metadata)
    with together:
        telemetry.event(EVENT).execute_many(events)
    assert normal(singly) == normal(together)
    assert singly.skipped == together.skipped
    assert taken[0].readings == taken[1].readings
