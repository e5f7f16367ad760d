# SPDX-License-Identifier: Apache-2.0
"""A handle that only metrics listen to takes a shortcut, which changes nothing but the cost."""

from __future__ import annotations

import inspect
import random
from collections import UserString
from contextlib import ExitStack
from dataclasses import replace
from decimal import Decimal
from enum import Enum
from http import HTTPMethod, HTTPStatus
from math import inf, nan
from uuid import UUID

import pytest

import heliograph
from heliograph import Error, Ok, Telemetry, metrics
from heliograph._core import declared_catalogs, spans
from heliograph.catalog import Catalog, load, load_text
from heliograph.metrics import Aggregate, _tag_values, from_catalog
from heliograph.metrics._series import event_shortcuts, series_table
from tests.support.mill import MILL, generated_calls, import_mill


class Color(Enum):
    rye = "oat"
    BLANK = ""
    ONE = 1


class EqualToAll(str):
    __slots__ = ()

    def __hash__(self):
        return hash("rye")

    def __eq__(self, other):
        return True


ODD_TAGS = [
    *["rye", "oat", "1", 1, True, 1.0, 0, False, "", None, nan, [1], {}, b"rye", 2**70, *Color],
    *[EqualToAll("wheat"), UserString("rye"), HTTPMethod.GET, "GET", HTTPStatus.OK, 200],
    *[UUID(int=1), "x" * 2000, "x" * 2001, "https://a:b@mill.test/", "https://a:c@mill.test/"],
]
ODD_WEIGHTS = [1, 2, 7, True, 1.5, nan, inf, -1, None, "1", Decimal(2), 2**70]
RESULTS = [Ok(1), Error("jammed"), Error(ValueError()), None]


@pytest.fixture
def mill():
    yield import_mill()
    declared_catalogs.declared.clear()


@pytest.fixture
def runs(mill):
    counter = metrics.counter("runs", event=mill.GROUND, tags=["grain"])
    jobs = metrics.histogram(
        "jobs", event=mill.JOB, measurement="duration", unit="s", tags=["grain"]
    )
    with Aggregate([counter, jobs]) as aggregate:
        grind(mill)
        run_job(mill)
        yield aggregate


def grind(mill):
    mill.GROUND(weight=1, grain="rye")


def run_job(mill):
    with mill.JOB(grain="rye"):
        pass


def totals(aggregate, temporality="cumulative"):
    return {
        (metric.name, *point.attributes.values()): getattr(point, "value", None) or point.count
        for metric in aggregate.collect(temporality)
        for point in metric.points
    }


def listen(events, *handles):
    return heliograph.attach_many("late", handles, lambda *event: events.append(event[1:3]))


class TestChoice:
    def test_call_and_span_take_a_shortcut(self, mill, runs):
        assert generated_calls(lambda: grind(mill)) == ["emit"]
        assert generated_calls(lambda: run_job(mill)) == ["stop"]

    def test_shortcut_returns_once_another_handler_is_detached(self, mill, runs):
        with listen([], mill.GROUND, mill.JOB):
            assert generated_calls(lambda: grind(mill)) == ["observe"]
            assert generated_calls(lambda: run_job(mill)) == ["observe"]

        assert generated_calls(lambda: grind(mill)) == ["emit"]
        assert generated_calls(lambda: run_job(mill)) == ["stop"]

    def test_shortcut_returns_after_another_catalog_is_loaded(self, mill, runs):
        heliograph.declare_policy({"events": ["bakery.opened"]})

        assert generated_calls(lambda: grind(mill)) == ["emit"]
        assert generated_calls(lambda: run_job(mill)) == ["stop"]
        assert totals(runs) == {("runs", "rye"): 4, ("jobs", "rye"): 4}

    @pytest.mark.parametrize(
        "options",
        [{"tags": ["weight"]}, {"measurement": "grain"}, {"tags": dict}],
        ids=["measurement as tag", "metadata as measurement", "function"],
    )
    def test_call_takes_the_general_path_if_a_metric_needs_the_mappings(self, mill, options):
        with Aggregate([metrics.sum("runs.weight", event=mill.GROUND, **options)]):
            assert "emit" not in generated_calls(lambda: grind(mill))

    @pytest.mark.parametrize(
        "options",
        [
            {"measurement": "monotonic_time"},
            {"tags": (metrics.Tag("telemetry_span_context", "context"),)},
        ],
    )
    def test_span_takes_the_general_path_if_a_metric_needs_its_final_fields(self, mill, options):
        jobs = replace(metrics.counter("jobs", event=mill.JOB.stop), **options)
        with Aggregate([jobs]) as aggregate:
            assert "stop" not in generated_calls(lambda: run_job(mill))

        assert sum(totals(aggregate).values()) == 3

    def test_uncached_handle_takes_the_general_path(self, mill, monkeypatch):
        monkeypatch.setattr("heliograph._core.dispatcher._MAX_CACHED_HANDLES", 0)
        telemetry = Telemetry()
        ground = telemetry.event(mill.GROUND)
        with Aggregate([metrics.counter("runs", event=ground)], telemetry=telemetry) as aggregate:
            assert generated_calls(lambda: ground(weight=1, grain="rye")) == ["observe"]
        ground(weight=1, grain="rye")

        assert totals(aggregate) == {("runs",): 3}

    def test_signature_of_a_handle_stays_the_same(self, mill):
        before = inspect.signature(mill.GROUND)
        with Aggregate([metrics.counter("runs", event=mill.GROUND, tags=["class"])]):
            grind(mill)

            assert inspect.signature(mill.GROUND) == before


class TestLaterChanges:
    def test_handler_gets_the_whole_next_event(self, mill, runs):
        saved_call = mill.GROUND.__call__
        events = []
        with listen(events, mill.GROUND):
            mill.GROUND(note="x", weight=2, grain="rye")
            saved_call(note="x", weight=2, grain="rye")

        assert events == [({"weight": 2}, {"note": "x", "grain": "rye"})] * 2
        assert totals(runs)["runs", "rye"] == 3

    def test_observer_gets_the_next_event(self, mill, runs):
        names = []
        with heliograph.observe(lambda name, *_: names.append(name)):
            grind(mill)

        assert names == ["mill.ground"]

    def test_handler_gets_the_end_of_a_span_that_is_already_open(self, mill, runs):
        events = []
        with ExitStack() as stack, mill.JOB(grain="rye"):
            stack.enter_context(listen(events, mill.JOB.stop))

        assert [metadata["grain"] for _, metadata in events] == ["rye"]

    def test_detached_aggregate_counts_nothing(self, mill, runs):
        runs.detach()
        grind(mill)
        run_job(mill)

        assert totals(runs) == {("runs", "rye"): 1, ("jobs", "rye"): 1}

    @pytest.mark.security
    def test_later_catalog_hides_a_sensitive_tag(self, mill, runs, tmp_path):
        mill.GROUND.execute({"weight": 1}, {"grain": "rye"})
        newer = MILL.partition("metrics:")[0].replace("1.0.0", "1.1.0")
        path = tmp_path / "mill.yaml"
        path.write_text(newer.replace("brief: Grain}", "brief: Grain, sensitivity: sensitive}"))
        load(path)
        runs.clear()
        grind(mill)
        mill.GROUND.execute({"weight": 1}, {"grain": "rye"})
        run_job(mill)

        assert totals(runs) == {("runs",): 2, ("jobs",): 1}

    @pytest.mark.parametrize("reset", [Aggregate.clear, lambda runs: runs.collect("delta")])
    def test_series_starts_again_after_a_reset(self, mill, runs, reset):
        grind(mill)
        reset(runs)
        grind(mill)

        assert totals(runs, "delta") == {("runs", "rye"): 1}

    @pytest.mark.parametrize("tags", [["grain"], ["grain", "class"], ["grain", "class", "numbers"]])
    def test_removed_series_returns_and_frees_its_place(self, mill, tags):
        options = {"measurement": "level", "ended_by": [mill.CLOSED], "cardinality_limit": 1}
        level = metrics.gauge("level", event=mill.FILLED, tags=tags, **options)
        with Aggregate([level]) as aggregate:
            mill.FILLED(level=1.0, grain="rye")
            mill.CLOSED(grain="rye")
            assert totals(aggregate) == {}

            mill.FILLED(level=2.0, grain="rye")
            assert totals(aggregate) == {("level", "rye"): 2.0}

            mill.FILLED(level=3.0, grain="oat")  # over the limit
            mill.CLOSED(grain="rye")
            mill.FILLED(level=4.0, grain="oat")
            assert totals(aggregate)["level", "oat"] == 4.0


class TestSpans:
    def test_finished_span_keeps_its_metadata(self, runs):
        given = {"grain": "rye"}
        with heliograph.span("mill.job", given) as job:
            pass
        given["grain"] = "oat"

        assert job.metadata == {"grain": "rye", "telemetry_span_context": job.context}

    def test_tag_that_the_block_changes_is_recorded(self, mill, runs):
        with mill.JOB(grain="rye") as job:
            job.metadata["grain"] = "oat"

        assert totals(runs)["jobs", "oat"] == 1


class TestFailures:
    def test_failed_update_is_reported_instead_of_raised(self, mill, runs, monkeypatch, caplog):
        def fail(*_):
            raise MemoryError

        monkeypatch.setattr(series_table, "Row", fail)
        mill.GROUND(weight=1, grain="oat")

        assert "failed on mill.ground" in caplog.text

    def test_event_is_counted_if_its_shortcut_cannot_be_built(self, mill, monkeypatch):
        def fail(*_):
            raise RecursionError

        monkeypatch.setattr(event_shortcuts, "build_function", fail)
        with Aggregate([metrics.counter("runs", event=mill.GROUND)]) as aggregate:
            grind(mill)

        assert totals(aggregate) == {("runs",): 1}


def test_enums_that_are_created_at_runtime_are_not_all_kept(mill, runs, monkeypatch):
    monkeypatch.setattr(_tag_values, "_MAX_CACHED_ENUMS", 2)
    for _ in range(5):
        mill.GROUND(weight=1, grain=Enum("Grain", {"OAT": "oat"}).OAT)

    assert len(_tag_values.STANDARD_ENUMS) <= 2
    assert totals(runs)["runs", "oat"] == 5


# -- Against the general path ----------------------------------------------------------------------


def define_metrics(mill):
    on_ground = {"event": mill.GROUND}
    return [
        *from_catalog(Catalog([load_text(MILL)])),
        metrics.counter("pairs", tags=["grain", "class"], **on_ground),
        metrics.counter("wide", tags=["class", "numbers", "span", "others"], **on_ground),
        metrics.counter("few", tags=["grain"], cardinality_limit=3, **on_ground),
        metrics.counter("outcomes", tags=["result"], keep={"grain": "rye"}, **on_ground),
        metrics.gauge("last", measurement="weight", tags=["numbers"], **on_ground),
        metrics.counter("oat_jobs", event=mill.JOB, keep={"grain": "oat"}),
    ]


def avoid_generated_code(definition):
    return replace(definition, tag_values=lambda metadata: metadata)


def choose_fields(rng, **usual):
    fields = dict(usual)
    for key in "grain", "class", "numbers", "span", "others", "tenant":
        if rng.random() < 0.15:
            fields[key] = rng.choice(ODD_TAGS)
    if rng.random() < 0.15:
        fields["result"] = rng.choice(RESULTS)
    if rng.random() < 0.1:
        del fields[rng.choice([*fields])]
    return fields


def emit_something(rng, mill):
    grain = rng.choice(["rye", "oat"])
    weight = rng.choice(ODD_WEIGHTS) if rng.random() < 0.3 else 1
    match rng.choice(["call", "call", "call", "mapping", "execute", "span", "fill", "close"]):
        case "call":
            mill.GROUND(**choose_fields(rng, weight=weight, grain=grain))
        case "mapping":
            mill.GROUND({"grain": "wheat", "class": "a"}, **choose_fields(rng, weight=weight))
        case "execute":
            mill.GROUND.execute({"weight": weight}, choose_fields(rng, grain=grain))
        case "span":
            with mill.JOB(**choose_fields(rng, grain=grain)):
                pass
        case "fill":
            mill.FILLED(**choose_fields(rng, level=weight, grain=grain))
        case "close":
            mill.CLOSED(grain=grain)


def describe_points(aggregate, temporality):
    values = "value", "counts", "sum", "min", "max"
    return [
        repr((metric.name, point.attributes, [getattr(point, name, None) for name in values]))
        for metric in aggregate.collect(temporality)
        for point in metric.points
    ]


def run_random_steps(seed, mill, definitions):
    """Return all that the collections and a handler that comes and goes have seen."""
    rng = random.Random(seed)
    collected = []
    events = []
    with Aggregate(definitions) as aggregate, ExitStack() as listening:
        for _ in range(300):
            with heliograph.bind(tenant=rng.choice([None, "acme", Color.rye])):
                emit_something(rng, mill)
            match rng.randrange(60):
                case 0:
                    listening.close()
                    listening.enter_context(listen(events, mill.GROUND, mill.JOB.stop))
                case 1 | 2 | 3:
                    listening.close()
                case 4:
                    aggregate.detach()
                case 5 | 6 | 7 | 8 | 9:
                    aggregate.attach()
                case 10:
                    collected.append(describe_points(aggregate, "delta"))
    collected.append(describe_points(aggregate, "cumulative"))
    return collected, aggregate.skipped, repr(events)


@pytest.fixture
def fixed_span_sources():
    previous = spans.set_sources(lambda: 1, lambda: 1, lambda: 1)
    yield
    spans.set_sources(*previous)


@pytest.mark.usefixtures("fixed_span_sources")
@pytest.mark.parametrize(
    "seed", [0, *[pytest.param(seed, marks=pytest.mark.medium) for seed in range(1, 12)]]
)
def test_shortcuts_agree_with_the_general_path(mill, seed):
    definitions = define_metrics(mill)
    with Aggregate(definitions):
        assert generated_calls(lambda: grind(mill)) == ["emit"]
        assert generated_calls(lambda: run_job(mill)) == ["stop"]

    specialized = run_random_steps(seed, mill, definitions)
    general = run_random_steps(seed, mill, [*map(avoid_generated_code, definitions)])

    assert specialized == general
    assert any(specialized[0])
