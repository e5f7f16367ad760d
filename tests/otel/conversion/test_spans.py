# SPDX-License-Identifier: Apache-2.0
"""A cataloged operation becomes one span, with the built-in pipeline and with a provider."""

from __future__ import annotations

import asyncio
import contextvars
import os
import sys
import threading
from collections.abc import AsyncGenerator, Callable, Generator
from functools import partial
from typing import Any

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from opentelemetry import trace
from opentelemetry.sdk.trace import SpanLimits
from opentelemetry.sdk.trace.id_generator import IdGenerator
from opentelemetry.sdk.trace.sampling import (
    ALWAYS_OFF,
    ALWAYS_ON,
    Decision,
    ParentBased,
    Sampler,
    SamplingResult,
    TraceIdRatioBased,
)
from opentelemetry.trace import Link, SpanContext, SpanKind, StatusCode, TraceFlags

from heliograph import Error, Ok, Telemetry
from heliograph.otel._settings.open_span_limits import OpenSpanLimits
from tests.otel.bridge_harness import BridgeHarness
from tests.support.processes import run_in_child
from tests.support.threads import run_concurrently

BAKE, KNEAD = "bakery.bake", "bakery.knead"


def current() -> trace.Span:
    return trace.get_current_span()


# -- Names and attributes


def test_span_has_the_declared_name_kind_scope_and_resource(harness: BridgeHarness) -> None:
    with harness.telemetry.span(BAKE, {"oven": "left"}):
        pass

    span = harness.span("bake bread")
    assert span.kind is SpanKind.PRODUCER
    assert span.instrumentation_scope is not None
    assert span.instrumentation_scope.name == "bakery"
    assert span.instrumentation_scope.version == "2.1.0"
    assert span.instrumentation_scope.schema_url == "https://bakery.example/schemas/2.1.0"
    assert span.resource.attributes["service.name"] == "bakery"
    assert span.parent is None
    assert span.status.status_code is StatusCode.UNSET


def test_span_combines_start_and_stop_attributes(harness: BridgeHarness) -> None:
    with harness.telemetry.span(BAKE, {"oven": "left", "order": "A-17"}) as baking:
        baking.measurements["loaves"] = 12
        baking.metadata.update(
            heat=220, share=0.5, hot=True, grains=["rye", "oat"], steps=(1, 2), seal=b"\x01\xff"
        )
        baking.metadata["recipe"] = {"b": [1, None], "a": {"x"}}
        baking.metadata["anything"] = "plain text"

    assert dict(harness.span("bake bread").attributes or {}) == {
        "bakery.oven": "left",
        "order.id": "A-17",
        "bakery.loaves": 12,
        "bakery.heat": 220.0,
        "bakery.share": 0.5,
        "bakery.hot": True,
        "bakery.grains": ("rye", "oat"),
        "bakery.steps": (1, 2),
        "bakery.seal": "01ff",
        "bakery.recipe": '{"a": ["x"], "b": [1, null]}',
        "bakery.anything": "plain text",
    }


@pytest.mark.security
def test_sensitive_and_unexported_fields_are_omitted(harness: BridgeHarness) -> None:
    with harness.telemetry.span(BAKE, {"oven": "left", "customer": "Ann", "inner": "x"}):
        pass

    assert "Ann" not in harness.span("bake bread").to_json()
    assert dict(harness.span("bake bread").attributes or {}) == {"bakery.oven": "left"}


def test_start_metadata_changed_by_the_body_is_exported(harness: BridgeHarness) -> None:
    with harness.telemetry.span(BAKE, {"oven": "left", "order": "A-17"}) as baking:
        baking.metadata["oven"] = "right"

    assert dict(harness.span("bake bread").attributes or {}) == {
        "bakery.oven": "right",
        "order.id": "A-17",
    }


def test_start_metadata_removed_by_the_body_keeps_its_value(harness: BridgeHarness) -> None:
    with harness.telemetry.span(BAKE, {"oven": "left"}) as baking:
        del baking.metadata["oven"]

    assert (harness.span("bake bread").attributes or {})["bakery.oven"] == "left"


def test_start_measurements_become_attributes(harness: BridgeHarness) -> None:
    given = {"telemetry_span_context": 7}
    harness.telemetry.execute("bakery.weigh.start", {"loaves": 3}, given)
    harness.telemetry.execute("bakery.weigh.stop", {"duration": 1}, given)

    assert dict(harness.span("bakery.weigh").attributes or {}) == {"bakery.loaves": 3}


def test_attribute_overridden_by_the_application_is_kept(harness: BridgeHarness) -> None:
    with harness.telemetry.span(BAKE, {"oven": "left", "order": "A-17"}) as baking:
        current().set_attribute("bakery.oven", "mine")
        baking.metadata["order"] = "B-18"

    assert dict(harness.span("bake bread").attributes or {}) == {
        "bakery.oven": "mine",
        "order.id": "B-18",
    }


class ReadOnceMetadata(dict[str, Any]):
    """Metadata that raises after its initial reads."""

    spoilt = False

    def get(self, key: str, default: Any = None) -> Any:
        try:
            return self[key]
        except KeyError:
            return default

    def __getitem__(self, key: str) -> Any:
        if self.spoilt and key != "telemetry_span_context":
            raise RuntimeError(key)
        return super().__getitem__(key)


def test_span_with_an_unreadable_end_keeps_its_start_attributes(
    harness: BridgeHarness,
) -> None:
    given: dict[str, Any] = {"telemetry_span_context": 7, "oven": "left"}
    harness.telemetry.execute(f"{BAKE}.start", {}, given)
    spoilt = ReadOnceMetadata(given)
    spoilt.spoilt = True
    harness.telemetry.execute(f"{BAKE}.stop", {"duration": 1}, spoilt)

    assert dict(harness.span("bake bread").attributes or {}) == {"bakery.oven": "left"}
    assert harness.span_bridge.counts == {"unreadable": 1}
    assert not current().get_span_context().is_valid


def test_set_attribute_works_despite_unreadable_start_metadata(harness: BridgeHarness) -> None:
    given = ReadOnceMetadata({"telemetry_span_context": 7, "oven": "left"})
    harness.telemetry.execute(f"{BAKE}.start", {}, given)
    given.spoilt = True
    current().set_attribute("seeds", 3)
    harness.telemetry.execute(f"{BAKE}.stop", {"duration": 1}, {"telemetry_span_context": 7})

    assert (harness.span("bake bread").attributes or {})["seeds"] == 3


def test_provider_span_exposes_its_name_and_attributes() -> None:
    # The API's spans can't be, and those of our own pipeline are no more than that.
    harness = BridgeHarness("given")
    with harness.telemetry.span(BAKE, {"oven": "left"}):
        span: Any = current()
        assert span.name == "bake bread"
        assert span.attributes["bakery.oven"] == "left"
    harness.span_bridge.detach()
    harness.log_bridge.detach()


def test_span_times_come_from_the_events(harness: BridgeHarness) -> None:
    given = {"telemetry_span_context": 7}
    harness.telemetry.execute(f"{BAKE}.start", {"system_time": 1_000, "monotonic_time": 5}, given)
    harness.telemetry.execute(f"{BAKE}.stop", {"duration": 250, "monotonic_time": 255}, given)

    span = harness.span("bake bread")
    assert (span.start_time, span.end_time) == (1_000, 1_250)


@pytest.mark.parametrize("broken", [None, -1, 2**63, 1.5, "noon", True])
def test_invalid_times_fall_back_to_the_clock(harness: BridgeHarness, broken: object) -> None:
    given = {"telemetry_span_context": 7}
    harness.telemetry.execute(f"{BAKE}.start", {"system_time": broken}, given)
    harness.telemetry.execute(f"{BAKE}.stop", {"duration": broken}, given)

    span = harness.span("bake bread")
    assert span.start_time is not None
    assert span.end_time is not None
    assert 1_600_000_000 * 10**9 < span.start_time <= span.end_time < 2**63


# -- Values


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("key", "value", "expected"),
    [
        ("loaves", 2**63 - 1, 2**63 - 1),
        ("loaves", 2**63, str(2**63)),
        ("loaves", 2.0**63, None),
        ("loaves", True, None),
        ("loaves", 3.0, 3),
        ("loaves", 3.5, None),
        ("loaves", "3", None),
        ("heat", float("nan"), None),
        ("heat", 10**400, None),
        ("share", float("inf"), None),
        ("share", 1, 1.0),
        ("hot", 1, None),
        ("grains", "rye", None),
        ("grains", [], ()),
        ("grains", [1, "rye"], ("1", "rye")),
        ("grains", 5, None),
        ("steps", [1, "2"], None),
        ("seal", "text", "text"),
        ("anything", None, None),
        ("anything", 5, "5"),
        ("anything", "\ud800", "\\ud800"),
        ("oven", 5, "5"),
        ("oven", "ofen ü", "ofen ü"),
    ],
)
def test_mistyped_value_is_converted_if_lossless(
    harness: BridgeHarness, key: str, value: object, expected: object
) -> None:
    with harness.telemetry.span(BAKE) as baking:
        if key == "loaves":
            baking.measurements[key] = value
        else:
            baking.metadata[key] = value

    exported = dict(harness.span("bake bread").attributes or {})
    assert exported.get(f"bakery.{key}") == expected
    assert type(exported.get(f"bakery.{key}")) is type(expected)


@pytest.mark.parametrize(
    ("key", "value", "length"),
    [
        ("oven", "x" * 5_000, 4_096),
        ("anything", {"deep": ["y" * 4_000] * 3}, 4_096),
        ("seal", b"\x00" * 5_000, 4_096),
        ("grains", ["rye"] * 200, 128),
    ],
)
def test_long_values_are_truncated_and_flagged(
    harness: BridgeHarness, key: str, value: object, length: int
) -> None:
    with harness.telemetry.span(BAKE) as baking:
        baking.metadata[key] = value

    exported: dict[str, Any] = dict(harness.span("bake bread").attributes or {})
    assert len(exported[f"bakery.{key}"]) == length
    assert exported["heliograph.truncated"] == (f"bakery.{key}",)


@pytest.mark.parametrize("touched", [False, True])
def test_truncation_flags_from_start_and_end_are_merged(
    harness: BridgeHarness, *, touched: bool
) -> None:
    with harness.telemetry.span(BAKE, {"oven": "x" * 5_000}) as baking:
        if touched:
            current().set_attribute("seeds", 3)
        baking.metadata["anything"] = "y" * 5_000

    exported = dict(harness.span("bake bread").attributes or {})
    assert exported["heliograph.truncated"] == ("bakery.oven", "bakery.anything")


# -- Results and exceptions


@pytest.mark.parametrize(
    ("result", "status", "description", "error"),
    [
        (Ok([1]), StatusCode.UNSET, None, None),
        (None, StatusCode.UNSET, None, None),
        (Error("timeout"), StatusCode.ERROR, "timeout", "timeout"),
        (Error("the oven is cold"), StatusCode.ERROR, "the oven is cold", "_OTHER"),
        (Error(("cold", 3)), StatusCode.ERROR, '["cold",3]', "cold"),
        (Error(OSError("gone")), StatusCode.ERROR, "OSError: gone", "OSError"),
        (Error(OSError()), StatusCode.ERROR, "OSError", "OSError"),
    ],
)
def test_result_sets_status_and_error_type(
    harness: BridgeHarness,
    result: object,
    status: StatusCode,
    description: str | None,
    error: str | None,
) -> None:
    with harness.telemetry.span(BAKE) as baking:
        baking.metadata["result"] = result

    span = harness.span("bake bread")
    assert (span.status.status_code, span.status.description) == (status, description)
    assert (span.attributes or {}).get("error.type") == error


def test_sensitive_result_is_reduced_to_its_class(harness: BridgeHarness) -> None:
    with harness.telemetry.span("bakery.pay") as paying:
        paying.metadata["secret"] = Error(ValueError("card of Wynona"))

    span = harness.span("bakery.pay")
    assert span.status.description == "ValueError"
    assert "Wynona" not in span.to_json()


@pytest.mark.parametrize(
    ("span", "code", "failed"),
    [
        ("bakery.serve", 404, False),
        ("bakery.serve", 500, True),
        ("bakery.serve", "500", False),
        ("bakery.pay", 302, False),
        ("bakery.pay", 404, True),
    ],
)
def test_http_error_status_fails_the_span(
    harness: BridgeHarness, span: str, code: object, *, failed: bool
) -> None:
    with harness.telemetry.span(span) as request:
        request.metadata["reply"] = code

    ended = harness.span(span)
    assert ended.status.status_code is (StatusCode.ERROR if failed else StatusCode.UNSET)
    assert ended.status.description is None
    assert (ended.attributes or {}).get("error.type") == (str(code) if failed else None)


def test_error_result_takes_precedence_over_the_http_status(harness: BridgeHarness) -> None:
    with harness.telemetry.span("bakery.pay") as request:
        request.metadata.update(reply=402, secret=Error("no money"))

    assert (harness.span("bakery.pay").attributes or {})["error.type"] == "_OTHER"


def test_exception_sets_the_error_status(harness: BridgeHarness) -> None:
    with pytest.raises(KeyError), harness.telemetry.span(BAKE, {"oven": "left"}):
        raise KeyError("flour")

    span = harness.span("bake bread")
    assert span.status.status_code is StatusCode.ERROR
    assert span.status.description == "KeyError: 'flour'"
    assert dict(span.attributes or {}) == {"bakery.oven": "left", "error.type": "KeyError"}
    assert span.events == ()


def test_exception_is_logged_in_its_span(harness: BridgeHarness) -> None:
    with pytest.raises(KeyError), harness.telemetry.span(BAKE, {"oven": "left"}):
        raise KeyError("flour")

    (record,) = [each.log_record for each in harness.log_records()]
    context = harness.span("bake bread").context
    assert context is not None
    assert record.event_name == "bakery.bake.exception"
    assert record.severity_text == "ERROR"
    assert (record.trace_id, record.span_id) == (context.trace_id, context.span_id)
    attributes = dict(record.attributes or {})
    assert attributes["exception.type"] == "KeyError"
    assert attributes["exception.message"] == "'flour'"
    assert "raise KeyError" in str(attributes["exception.stacktrace"])


def test_record_exceptions_adds_a_span_event(
    create_harness: Callable[..., BridgeHarness],
) -> None:
    harness = create_harness(record_exceptions=True)

    with pytest.raises(KeyError), harness.telemetry.span(BAKE):
        raise KeyError("flour")

    (event,) = harness.span("bake bread").events
    assert event.name == "exception"
    attributes = dict(event.attributes or {})
    assert attributes["exception.type"] == "KeyError"
    assert attributes["exception.escaped"] == "True"


class UnprintableError(Exception):
    """An exception that can't be converted to a string."""

    def __str__(self) -> str:
        raise RuntimeError("no")


def test_unprintable_exception_is_described_by_its_class(harness: BridgeHarness) -> None:
    with pytest.raises(UnprintableError), harness.telemetry.span(BAKE):
        raise UnprintableError

    assert harness.span("bake bread").status.description == f"{__name__}.UnprintableError"
    assert harness.span_bridge.counts == {}
    assert harness.log_bridge.counts == {}


# -- The current span


def test_span_is_current_only_while_it_runs(harness: BridgeHarness) -> None:
    before = current()

    with harness.telemetry.span(BAKE):
        inside = current().get_span_context()

    assert current() is before
    assert harness.span("bake bread").context == inside


def test_spans_nest_with_those_of_other_tracers(harness: BridgeHarness) -> None:
    with harness.other_tracer.start_as_current_span("request"), harness.telemetry.span(BAKE):
        with harness.other_tracer.start_as_current_span("query"):
            pass
        with harness.telemetry.span(KNEAD):
            pass

    (query, request) = harness.other_spans()
    bake, knead = harness.span("bake bread"), harness.span(KNEAD)
    assert bake.parent == request.context
    assert query.parent == bake.context
    assert knead.parent == bake.context
    assert (
        len({span.context.trace_id for span in (query, request, bake, knead) if span.context}) == 1
    )


def test_application_code_may_add_to_the_current_span(harness: BridgeHarness) -> None:
    other = SpanContext(1, 2, is_remote=False)
    with harness.telemetry.span(BAKE, {"oven": "left"}) as baking:
        span = current()
        assert span.is_recording()
        span.set_attribute("seeds", 3)
        span.set_attributes({"crust": "hard"})
        span.add_event("risen", {"by": "yeast"}, 99)
        span.add_link(other, {"why": "flour"})
        span.record_exception(ValueError("soft"), {"more": 1}, 100)
        span.set_status(StatusCode.ERROR, "sticky")
        span.update_name("bake rolls")
        baking.measurements["loaves"] = 1

    exported = harness.span("bake rolls")
    assert dict(exported.attributes or {}) == {
        "bakery.oven": "left",
        "seeds": 3,
        "crust": "hard",
        "bakery.loaves": 1,
    }
    risen, exception = exported.events
    assert (risen.name, risen.timestamp, dict(risen.attributes or {})) == (
        "risen",
        99,
        {"by": "yeast"},
    )
    assert exception.name == "exception"
    assert dict(exception.attributes or {})["exception.message"] == "soft"
    assert dict(exception.attributes or {})["more"] == 1
    (link,) = exported.links
    assert isinstance(link, Link)
    assert (link.context, dict(link.attributes or {})) == (other, {"why": "flour"})
    assert (exported.status.status_code, exported.status.description) == (
        StatusCode.ERROR,
        "sticky",
    )
    # An ended span ignores changes.
    span.set_attribute("late", 1)
    span.set_attributes({"late": 1})
    span.add_event("late")
    span.add_link(other)
    span.update_name("late")
    span.set_status(StatusCode.OK)
    assert not span.is_recording()
    assert harness.span("bake rolls").attributes == exported.attributes


def test_ok_status_is_final(harness: BridgeHarness) -> None:
    with harness.telemetry.span(BAKE) as baking:
        current().set_status(StatusCode.UNSET)
        current().set_status(StatusCode.OK)
        baking.metadata["result"] = Error("timeout")

    assert harness.span("bake bread").status.status_code is StatusCode.OK


def test_application_code_may_end_the_span_early(harness: BridgeHarness) -> None:
    with harness.telemetry.span(BAKE):
        current().end(2**60)

    assert harness.span("bake bread").end_time == 2**60


# -- Sampler, limits, ids


class SequentialIdGenerator(IdGenerator):
    def __init__(self) -> None:
        self.last = 0

    def generate_span_id(self) -> int:
        self.last += 1
        return self.last

    def generate_trace_id(self) -> int:
        self.last += 1
        return self.last << 64


def test_id_generator_provides_the_ids(create_harness: Callable[..., BridgeHarness]) -> None:
    harness = create_harness(id_generator=SequentialIdGenerator())

    with harness.telemetry.span(BAKE):
        pass

    context = harness.span("bake bread").context
    assert context is not None
    assert (context.trace_id, context.span_id) == (1 << 64, 2)
    assert not context.trace_flags.random_trace_id


@pytest.mark.parametrize("sampler", [ALWAYS_OFF, ParentBased(ALWAYS_OFF), TraceIdRatioBased(0.0)])
def test_unsampled_span_is_current_but_not_exported(
    create_harness: Callable[..., BridgeHarness], sampler: Sampler
) -> None:
    harness = create_harness(sampler=sampler)

    with harness.telemetry.span(BAKE):
        inside = current()
        assert not inside.is_recording()
        inside.set_attribute("lost", 1)
        assert inside.get_span_context().is_valid
        assert not inside.get_span_context().trace_flags.sampled
        with harness.telemetry.span(KNEAD):
            assert current().get_span_context().trace_id == inside.get_span_context().trace_id

    assert harness.spans() == [] or not harness.spans()


class RyeSampler(Sampler):
    """Samples spans in the rye oven, adds an attribute, and records its arguments."""

    def __init__(self) -> None:
        self.asked: list[tuple[Any, ...]] = []

    def should_sample(
        self,
        parent_context: Any,
        trace_id: int,
        name: str,
        kind: SpanKind | None = None,
        attributes: Any = None,
        links: Any = None,
        trace_state: Any = None,
    ) -> SamplingResult:
        self.asked.append((name, kind, dict(attributes or {})))
        decision = {"rye": Decision.RECORD_AND_SAMPLE, "oat": Decision.RECORD_ONLY}.get(
            (attributes or {}).get("bakery.oven", ""), Decision.DROP
        )
        return SamplingResult(decision, {**(attributes or {}), "sampled.by": "picky"})

    def get_description(self) -> str:
        return "picky"


def test_sampler_receives_start_attributes_and_may_add_more(
    create_harness: Callable[..., BridgeHarness],
) -> None:
    sampler = RyeSampler()
    harness = create_harness(sampler=sampler)

    for oven in ("rye", "wheat"):
        with harness.telemetry.span(BAKE, {"oven": oven}):
            pass

    assert sampler.asked[0] == ("bake bread", SpanKind.PRODUCER, {"bakery.oven": "rye"})
    assert dict(harness.span("bake bread").attributes or {}) == {
        "bakery.oven": "rye",
        "sampled.by": "picky",
    }


@pytest.mark.parametrize("sampled", [True, False])
def test_default_sampler_follows_the_parent(harness: BridgeHarness, *, sampled: bool) -> None:
    parent = SpanContext(
        7 << 64, 9, is_remote=True, trace_flags=TraceFlags(TraceFlags.SAMPLED if sampled else 0)
    )
    outer = trace.set_span_in_context(trace.NonRecordingSpan(parent))

    def work() -> None:
        from opentelemetry.context import attach

        attach(outer)
        with harness.telemetry.span(BAKE):
            assert current().is_recording() is sampled

    contextvars.copy_context().run(work)

    assert [span.parent for span in harness.spans()] == ([parent] if sampled else [])


def test_span_limits_are_enforced(create_harness: Callable[..., BridgeHarness]) -> None:
    limits = SpanLimits(
        max_span_attributes=2, max_events=1, max_links=1, max_span_attribute_length=3
    )
    harness = create_harness(span_limits=limits, sampler=ALWAYS_ON)
    context = SpanContext(1, 2, is_remote=False)

    with harness.telemetry.span(BAKE, {"oven": "left", "order": "A-17"}) as baking:
        span = current()
        span.set_attribute("seeds", "poppy")
        for name in ("one", "two"):
            span.add_event(name)
            span.add_link(context)
        baking.measurements["loaves"] = 1

    exported = harness.span("bake bread")
    assert exported.attributes == {"bakery.oven": "lef", "order.id": "A-1"}
    assert exported.dropped_attributes == 2
    assert [event.name for event in exported.events] == ["two"]
    assert (exported.dropped_events, exported.dropped_links) == (1, 1)


def test_declared_attributes_beyond_the_limit_are_dropped_and_counted(
    create_harness: Callable[..., BridgeHarness],
) -> None:
    harness = create_harness(span_limits=SpanLimits(max_span_attributes=1))

    with harness.telemetry.span(BAKE, {"oven": "left", "order": "A-17"}):
        pass

    exported = harness.span("bake bread")
    assert dict(exported.attributes or {}) in (
        {"order.id": "A-17"},
        {"bakery.oven": "left"},
    )  # as above
    assert exported.dropped_attributes == 1


# -- Threads, tasks, generators


@pytest.mark.security
def test_threads_have_separate_current_spans(harness: BridgeHarness) -> None:
    together = threading.Barrier(4)

    def work(order: str) -> None:
        with harness.telemetry.span(BAKE, {"order": order}):
            together.wait()
            with harness.telemetry.span(KNEAD, {"oven": order}):
                together.wait()

    run_concurrently(*[partial(work, str(number)) for number in range(4)])

    bakes = {
        (span.attributes or {})["order.id"]: span.context
        for span in harness.spans()
        if span.name == "bake bread"
    }
    kneads = {
        (span.attributes or {})["bakery.oven"]: span.parent
        for span in harness.spans()
        if span.name == KNEAD
    }
    assert bakes == kneads
    assert len(bakes) == 4


def test_asyncio_tasks_inherit_the_current_span(harness: BridgeHarness) -> None:
    async def child(name: str, go: asyncio.Event) -> None:
        async with harness.telemetry.span(KNEAD, {"oven": name}):
            await go.wait()

    async def main() -> None:
        go = asyncio.Event()
        async with harness.telemetry.span(BAKE), asyncio.TaskGroup() as group:
            for name in "abc":
                group.create_task(child(name, go))
            await asyncio.sleep(0)
            go.set()

    asyncio.run(main())

    bake = harness.span("bake bread")
    assert [span.parent for span in harness.spans() if span.name == KNEAD] == [bake.context] * 3


def test_trio_tasks_inherit_the_current_span(harness: BridgeHarness) -> None:
    async def child(name: str, go: trio.Event) -> None:
        async with harness.telemetry.span(KNEAD, {"oven": name}):
            await go.wait()

    async def main() -> None:
        go = trio.Event()
        async with harness.telemetry.span(BAKE), trio.open_nursery() as nursery:
            for name in "abc":
                nursery.start_soon(child, name, go)
            await trio.lowlevel.checkpoint()
            go.set()

    trio.run(main)

    bake = harness.span("bake bread")
    assert [span.parent for span in harness.spans() if span.name == KNEAD] == [bake.context] * 3


def test_canceled_task_ends_its_span_and_restores_the_context(harness: BridgeHarness) -> None:
    async def main() -> None:
        async def forever() -> None:
            async with harness.telemetry.span(BAKE):
                await asyncio.Event().wait()

        task = asyncio.create_task(forever())
        await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert not current().get_span_context().is_valid

    asyncio.run(main())

    error = (harness.span("bake bread").attributes or {})["error.type"]
    assert error == "asyncio.exceptions.CancelledError"


@pytest.mark.parametrize("ends_in", ["caller", "thread", "task"])
def test_spans_entered_in_a_copy_of_the_context_are_siblings(
    harness: BridgeHarness, caplog: pytest.LogCaptureFixture, ends_in: str
) -> None:
    bake, knead = harness.telemetry.span(BAKE), harness.telemetry.span(KNEAD)

    def finish() -> None:
        bake.__exit__(None, None, None)
        knead.__exit__(TimeoutError, TimeoutError(), None)

    async def finish_in_task() -> None:
        finish()

    with harness.other_tracer.start_as_current_span("request") as request:
        contextvars.copy_context().run(bake.__enter__)
        contextvars.copy_context().run(knead.__enter__)
        if ends_in == "thread":
            thread = threading.Thread(target=finish)
            thread.start()
            thread.join()
        elif ends_in == "task":
            asyncio.run(finish_in_task())
        else:
            finish()
        assert current() is request

    assert harness.span("bake bread").parent == request.get_span_context()
    assert harness.span(KNEAD).parent == request.get_span_context()
    assert harness.span(KNEAD).status.status_code is StatusCode.ERROR
    assert caplog.records == []


def test_generator_closed_in_another_context_is_not_a_parent(
    harness: BridgeHarness, caplog: pytest.LogCaptureFixture
) -> None:
    def loaves() -> Generator[int]:
        with harness.telemetry.span(BAKE):
            yield 1
            yield 2

    with harness.other_tracer.start_as_current_span("request") as request:
        abandoned = loaves()
        next(abandoned)
        # Close the generator in another context.
        contextvars.Context().run(abandoned.close)
        # The span is still set in this context, but must not become a parent.
        with harness.other_tracer.start_as_current_span("query"):
            pass
        with harness.telemetry.span(KNEAD):
            pass
        expected = request.get_span_context()

    bake, knead = harness.span("bake bread"), harness.span(KNEAD)
    query = next(span for span in harness.other_spans() if span.name == "query")
    assert bake.parent == expected
    assert bake.status.status_code is StatusCode.UNSET
    assert query.parent == expected
    assert knead.parent == expected
    assert caplog.records == []


def test_async_generator_finalized_by_the_loop_is_not_a_parent(
    harness: BridgeHarness, caplog: pytest.LogCaptureFixture
) -> None:
    async def loaves() -> AsyncGenerator[int]:
        async with harness.telemetry.span(BAKE):
            yield 1
            yield 2

    async def main() -> None:
        with harness.other_tracer.start_as_current_span("request"):
            source = loaves()
            async for _ in source:
                break
            await asyncio.create_task(source.aclose())
            with harness.other_tracer.start_as_current_span("query"):
                pass

    asyncio.run(main())

    query, request = harness.other_spans()
    assert harness.span("bake bread").parent == request.context
    assert query.parent == request.context
    assert caplog.records == []


def test_span_may_start_and_stop_on_different_threads(harness: BridgeHarness) -> None:
    given = {"telemetry_span_context": "job 5"}
    harness.telemetry.execute(f"{BAKE}.start", {}, given)
    thread = threading.Thread(
        target=harness.telemetry.execute, args=(f"{BAKE}.stop", {"duration": 3}, given)
    )
    thread.start()
    thread.join()

    assert harness.span("bake bread").end_time is not None
    assert not current().get_span_context().is_valid


# -- The table of open spans


def test_spans_are_matched_by_context_in_any_order(harness: BridgeHarness) -> None:
    for key in (1, "two", (3,)):
        harness.telemetry.execute(
            f"{BAKE}.start", {}, {"telemetry_span_context": key, "order": str(key)}
        )
    for key in (1, (3,), "two"):
        harness.telemetry.execute(
            f"{BAKE}.stop", {"loaves": 1}, {"telemetry_span_context": key, "order": str(key)}
        )

    orders = [(span.attributes or {})["order.id"] for span in harness.spans()]
    assert orders == ["1", "(3,)", "two"]
    assert harness.span_bridge.counts == {}


def test_spans_with_different_names_may_share_a_context(harness: BridgeHarness) -> None:
    shared = {"telemetry_span_context": "mine"}

    with harness.telemetry.span(BAKE, shared), harness.telemetry.span(KNEAD, shared):
        pass

    assert [span.name for span in harness.spans()] == [KNEAD, "bake bread"]
    assert harness.span_bridge.counts == {}


@pytest.mark.parametrize("end", ["stop", "exception"])
def test_unmatched_end_event_is_counted(harness: BridgeHarness, end: str) -> None:
    reason = ValueError("lost")
    harness.telemetry.execute(
        f"{BAKE}.{end}", {"duration": 1}, {"telemetry_span_context": 404, "reason": reason}
    )

    assert harness.spans() == [] or not harness.spans()
    assert harness.span_bridge.counts == {"unmatched": 1}
    # The exception is still logged.
    assert len(harness.log_records()) == (end == "exception")


def test_open_spans_beyond_the_limit_become_orphans(
    create_harness: Callable[..., BridgeHarness],
) -> None:
    harness = create_harness(open_limits=OpenSpanLimits(size=2))

    for key in range(5):
        harness.telemetry.execute(f"{BAKE}.start", {}, {"telemetry_span_context": key})

    assert harness.span_bridge.counts == {"orphan": 3}
    assert [(span.attributes or {})["heliograph.orphan"] for span in harness.spans()] == [True] * 3
    assert harness.span_bridge.expire() == 2


def test_open_span_limit_of_zero_keeps_only_the_latest_span(
    create_harness: Callable[..., BridgeHarness],
) -> None:
    harness = create_harness(open_limits=OpenSpanLimits(size=0))

    for key in range(3):
        harness.telemetry.execute(f"{BAKE}.start", {}, {"telemetry_span_context": key})

    assert harness.span_bridge.counts == {"orphan": 2}
    assert harness.span_bridge.expire() == 1


def test_give_up_sets_an_end_time_no_earlier_than_the_start(
    create_harness: Callable[..., BridgeHarness],
) -> None:
    harness = create_harness()
    for context in (1, 2):
        carried = {"telemetry_span_context": context, "oven": "left"}
        harness.telemetry.execute("bakery.bake.start", {"system_time": 5_000}, carried)

    harness.span_bridge.give_up("bakery.bake", 1, 7_000)
    harness.span_bridge.give_up("bakery.bake", 2, 3_000)  # clocks are set back

    assert [span.end_time for span in harness.spans()] == [7_000, 5_000]


def test_unsampled_orphan_is_counted_but_not_exported(
    create_harness: Callable[..., BridgeHarness],
) -> None:
    harness = create_harness(sampler=ALWAYS_OFF)
    harness.telemetry.execute(f"{BAKE}.start", {}, {"telemetry_span_context": 1})

    harness.span_bridge.detach()

    assert harness.span_bridge.counts == {"orphan": 1}
    assert not harness.spans()


@pytest.mark.medium
@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")
def test_forked_child_discards_the_parents_open_spans(harness: BridgeHarness) -> None:
    def check_child() -> None:
        assert harness.span_bridge.expire() == 0

    with harness.telemetry.span(BAKE):
        assert run_in_child(check_child) == 0
        assert harness.span_bridge.expire() == 1

    assert harness.span_bridge.counts == {}


def test_old_spans_expire_when_the_table_is_full(
    create_harness: Callable[..., BridgeHarness],
) -> None:
    harness = create_harness(open_limits=OpenSpanLimits(size=2, age=60))
    harness.telemetry.execute(
        f"{BAKE}.start", {"system_time": 1}, {"telemetry_span_context": "old"}
    )
    assert harness.span_bridge.expire() == 1
    with harness.telemetry.span(KNEAD):
        assert harness.span_bridge.expire() == 1

    assert harness.span_bridge.expire() == 0
    assert harness.span_bridge.counts == {"orphan": 1}
    assert [span.name for span in harness.spans()] == ["bake bread", KNEAD]


def test_span_may_end_concurrently_with_expiry(
    create_harness: Callable[..., BridgeHarness], monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = create_harness(open_limits=OpenSpanLimits(size=1, age=0))
    context = {"telemetry_span_context": object()}
    harness.telemetry.execute(f"{BAKE}.start", {}, context)

    def ended_meanwhile(table: dict[Any, Any]) -> Any:
        """Return the oldest key, and end its span as another thread might."""
        key = next(iter(table))
        harness.telemetry.execute(f"{BAKE}.stop", {"duration": 1}, context)
        return key

    monkeypatch.setattr("heliograph.otel._conversion.spans._oldest_key", ended_meanwhile)

    assert harness.span_bridge.expire() == 0
    assert harness.span_bridge.counts == {}


def test_old_span_does_not_expire_while_the_table_has_capacity(
    create_harness: Callable[..., BridgeHarness],
) -> None:
    harness = create_harness(open_limits=OpenSpanLimits(age=0))

    def bake() -> None:
        with harness.telemetry.span(BAKE, {"oven": "rye"}):
            assert harness.span_bridge.expire() == 1
            raise OSError("disk full")

    with pytest.raises(OSError, match="full"):
        bake()

    (span,) = harness.spans()
    assert span.status.status_code is StatusCode.ERROR
    assert harness.span_bridge.counts == {}


@pytest.mark.parametrize("added", [None, {"sampled.by": "x"}])
def test_sampler_attributes_are_merged_with_start_attributes(
    create_harness: Callable[..., BridgeHarness], added: Any
) -> None:
    class Adding(Sampler):
        def should_sample(self, *_args: Any, **_more: Any) -> SamplingResult:
            return SamplingResult(Decision.RECORD_AND_SAMPLE, added)

        def get_description(self) -> str:
            return "adding"

    harness = create_harness(sampler=Adding())
    with harness.telemetry.span(BAKE, {"oven": "rye"}):
        pass

    (span,) = harness.spans()
    assert dict(span.attributes or {}) == {"bakery.oven": "rye", **(added or {})}


@pytest.mark.parametrize("status", [None, 0, 1])
def test_system_exit_only_fails_the_span_with_a_nonzero_status(
    harness: BridgeHarness, status: int | None
) -> None:
    with pytest.raises(SystemExit), harness.telemetry.span(BAKE):
        sys.exit(status)

    (span,) = harness.spans()
    assert (span.status.status_code is StatusCode.ERROR) is (status == 1)
    assert ("error.type" in (span.attributes or {})) is (status == 1)
    assert len(harness.log_records()) == (status == 1)


def test_reused_context_orphans_the_earlier_span(harness: BridgeHarness) -> None:
    for order in ("first", "second"):
        harness.telemetry.execute(
            f"{BAKE}.start", {}, {"telemetry_span_context": 1, "order": order}
        )

    (orphan,) = harness.spans()
    assert (orphan.attributes or {})["order.id"] == "first"
    assert harness.span_bridge.counts == {"orphan": 1}


def test_detach_orphans_open_spans_and_removes_handlers(harness: BridgeHarness) -> None:
    with harness.telemetry.span(BAKE):
        harness.span_bridge.detach()
        harness.log_bridge.detach()
        assert harness.telemetry.list_handlers() == []
        # A span that was left behind doesn't become a parent.
        assert not current().get_span_context().is_valid

    assert (harness.span("bake bread").attributes or {})["heliograph.orphan"] is True
    assert harness.span_bridge.counts == {"orphan": 1}


def test_two_bridges_both_export_the_span() -> None:
    own, given = BridgeHarness("own"), BridgeHarness("given")
    shared = Telemetry()
    for number, harness in enumerate((own, given)):
        harness.span_bridge._telemetry = shared
        harness.span_bridge._handler_id = number
        harness.span_bridge._attached.clear()
        harness.span_bridge.attach()

    with shared.span(BAKE), shared.span(KNEAD):
        pass

    for harness in (own, given):
        assert [span.name for span in harness.spans()] == [KNEAD, "bake bread"]
        harness.span_bridge.detach()
    assert not current().get_span_context().is_valid


# -- Malformed events


class RaisingValue:
    """A value whose methods all raise."""

    def __getattr__(self, name: str) -> Any:
        raise RuntimeError(name)

    def __repr__(self) -> str:
        raise RuntimeError("repr")

    def __eq__(self, other: object) -> bool:
        raise RuntimeError("eq")

    def __hash__(self) -> int:
        raise RuntimeError("hash")


def cyclic() -> list[Any]:
    inner: list[Any] = [1]
    inner.append(inner)
    return inner


values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats()
    | st.text()
    | st.binary()
    | st.builds(RaisingValue)
    | st.builds(cyclic)
    | st.just("s" * 100_000)
    | st.builds(Ok, st.integers())
    | st.builds(Error, st.text() | st.builds(ValueError, st.text()) | st.builds(RaisingValue)),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
    max_leaves=8,
)
KEYS = [
    *("oven", "customer", "inner", "order", "heat", "share", "hot", "grains", "steps", "recipe"),
    *("anything", "seal", "result", "loaves", "duration", "system_time", "monotonic_time"),
    *("reason", "stacktrace", "kind", "telemetry_span_context", "count"),
]
EVENTS = [
    *(f"{BAKE}.start", f"{BAKE}.stop", f"{BAKE}.exception", "bakery.burnt"),
    *("bakery.door.opened", "bakery.checked", "bakery.pay.start", "bakery.pay.stop"),
]
mappings = st.dictionaries(st.sampled_from(KEYS), values, max_size=8)


@pytest.mark.slow
@given(
    pipeline=st.sampled_from(["own", "given"]),
    events=st.lists(
        st.tuples(
            st.sampled_from(EVENTS),
            mappings | st.builds(RaisingValue),
            mappings | st.builds(RaisingValue),
        ),
        max_size=5,
    ),
)
def test_malformed_events_never_raise_into_the_emitter(
    pipeline: str, events: list[tuple[str, Any, Any]]
) -> None:
    harness = BridgeHarness(pipeline)

    def run() -> None:
        for name, measurements, metadata in events:
            harness.telemetry.execute(name, measurements, metadata)
        harness.span_bridge.detach()
        harness.log_bridge.detach()

    contextvars.copy_context().run(run)

    failures = [handler.failures for handler in harness.telemetry.list_handlers()]
    assert failures == []
    for span in harness.spans():
        assert "sssss" * 1000 not in str(span.attributes)
        for value in (span.attributes or {}).values():
            for item in value if isinstance(value, tuple) else (value,):
                assert isinstance(item, (str, int, float, bool))
                if isinstance(item, str):
                    assert item.encode()
