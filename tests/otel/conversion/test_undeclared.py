# SPDX-License-Identifier: Apache-2.0
"""The export of events that no catalog declares."""

from __future__ import annotations

import asyncio
import re
import threading
import time
from collections import Counter
from contextlib import contextmanager, suppress
from datetime import date
from decimal import Decimal
from types import SimpleNamespace
from unittest.mock import ANY
from uuid import UUID

import pytest
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import InMemoryLogRecordExporter, SimpleLogRecordProcessor
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import heliograph
from heliograph import Error, Telemetry
from heliograph._core.policy import set_unreadable
from heliograph._tools.drafts.draft import Draft
from heliograph.catalog import Catalog
from heliograph.catalog._loading.loader import load_text
from heliograph.metrics import Aggregate
from heliograph.otel import ConfigurationError, TailSampling, configure, instrument
from heliograph.otel._settings.catalogs import UndeclaredTracker
from tests.support.exporting import NEVER_S, exporting, run_script
from tests.support.scripted_collector import is_first_zero, serve_otlp_http
from tests.support.threads import run_concurrently
from tests.support.timeouts import WAIT_TIMEOUT_S

MESSAGE = "of a private matter"
SHOP = """
catalog: shop
version: 1.0.0
brief: A shop
events: {shop.opened: {brief: It opened}}
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "pyproject.toml").write_text("[project]\nname = 'shop'\n")
    monkeypatch.chdir(tmp_path)
    return tmp_path


@contextmanager
def exported(**options):
    """Yield a namespace with a dispatcher, which also holds the exported data after the block."""
    received = SimpleNamespace(telemetry=Telemetry())
    with serve_otlp_http() as receiver:
        with exporting(receiver, telemetry=received.telemetry, **options) as app:
            received.bridge = app.bridge
            yield received
        received.health = received.bridge.health()
        received.spans, received.logs = receiver.accepted("traces"), receiver.accepted("logs")
        received.metrics = [
            item
            for item in receiver.accepted("metrics")
            if not item.name.startswith(("heliograph.", "otel.")) and not is_first_zero(item)
        ]


def attributes(item):
    return {
        pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in item.attributes
    }


def emit(telemetry):
    """Emit one of each kind."""
    with telemetry.span("shop.checkout", {"order_id": "A-17"}) as span:
        telemetry.execute(
            "shop.order.placed", {"count": 1, "duration": 7}, {"count": "one", "reason": "x"}
        )
        span.measurements.update(lines=3, total=Decimal("9.90"))
        span.metadata["way"] = "post"
    with suppress(LookupError), telemetry.span("shop.checkout", {"order_id": "A-18"}):
        raise LookupError(MESSAGE)
    with telemetry.span("app.start_", {"order_id": 1, "kind": "card"}):
        pass


def exported_names(received):
    """Return the exported names, along with their attribute names."""
    return {
        *[("span", item.name, *sorted(attributes(item))) for item in received.spans],
        *[("log", item.event_name, *sorted(attributes(item))) for item in received.logs],
        *[
            ("metric", item.name, item.unit, *sorted(attributes(point)))
            for item in received.metrics
            for point in item.histogram.data_points
        ],
    }


@pytest.mark.medium
def test_spans_and_events_arrive_without_a_catalog():
    with exported() as received:
        emit(received.telemetry)

    done, failed, _ = received.spans
    assert (done.name, attributes(done)) == (
        "shop.checkout",
        {"shop.order_id": "A-17", "shop.lines": 3, "shop.total": 9.9, "shop.way": "post"},
    )
    # An exception's message may contain sensitive data.
    assert (failed.status.code, failed.status.message) == (2, "LookupError")
    assert attributes(failed) == {"shop.order_id": "A-18", "error.type": "LookupError"}
    placed, raised = received.logs
    assert placed.span_id == done.span_id
    assert attributes(raised) == {
        "shop.order_id": "A-18",
        "exception.type": "LookupError",
        "exception.stacktrace": ANY,
    }
    assert MESSAGE not in str([received.spans, received.logs])


@pytest.mark.security
@pytest.mark.parametrize("signals", [["traces", "logs"], ["logs"]])
def test_failed_span_exports_its_frames_without_source_lines_or_messages(signals):
    def log_in(password):
        try:
            raise KeyError("literal-cause")
        except KeyError as error:
            error.add_note("literal-note")
            raise PermissionError("literal-message", password) from error

    with exported(signals=signals) as received:
        telemetry = received.telemetry
        with pytest.raises(PermissionError) as raised, telemetry.span("shop.login"):
            log_in(password="literal-password")

    (log,) = received.logs
    assert attributes(log)["exception.stacktrace"].splitlines() == [
        *(
            f'  File "{__file__}", line {entry.lineno + 1}, in {entry.name}'
            for entry in raised.traceback
        ),
        "Caused by KeyError",
        f'  File "{__file__}", line {log_in.__code__.co_firstlineno + 2}, in log_in',
    ]
    assert "literal-" not in str([received.spans, received.logs])


def stack_trace_of(error, **options):
    with (
        exported(**options) as received,
        suppress(type(error)),
        received.telemetry.span("shop.search"),
    ):
        raise error
    (log,) = received.logs
    return attributes(log).get("exception.stacktrace", "")


def task_group_failure():
    async def fetch_price():
        raise KeyError(MESSAGE)

    async def fetch_all():
        async with asyncio.TaskGroup() as group:
            group.create_task(fetch_price())

    with pytest.raises(ExceptionGroup) as raised:
        asyncio.run(fetch_all())
    return raised.value


@pytest.mark.security
@pytest.mark.parametrize("exceptions", [None, "frames", "class"])
def test_failure_in_a_task_group_has_the_class_and_location_of_the_task(exceptions):
    declaration = f"{SHOP}spans: {{shop.search: {{brief: A search, exceptions: {exceptions}}}}}"
    catalog = exceptions and Catalog([load_text(declaration)])

    text = stack_trace_of(task_group_failure(), catalogs=catalog)

    if exceptions == "class":
        assert text == ""
    else:
        assert re.search(r'\nCaused by KeyError\n  File ".*", line \d+, in fetch_price\n$', text)
        assert MESSAGE not in text


def test_exception_that_was_merely_being_handled_is_not_a_cause():
    error = OSError()
    error.__context__ = RuntimeError("no running event loop")

    assert "RuntimeError" not in stack_trace_of(error)


def test_long_circular_chain_keeps_its_innermost_causes():
    error = innermost = LookupError()
    for _ in range(20):
        cause, error = error, OSError()
        error.__cause__ = cause
    innermost.__cause__ = error

    causes = re.findall("Caused by (.*)", stack_trace_of(error))

    assert causes == ["OSError"] * 7 + ["LookupError"]


def test_stack_trace_beyond_the_limit_keeps_the_location_of_the_cause():
    code = "def fail(n, cause):\n    if n: fail(n - 1, cause)\n    raise LookupError from cause"
    namespace = {}
    exec(compile(code, "/" + "long/" * 60, "exec"), namespace)
    with pytest.raises(LookupError) as raised:
        namespace["fail"](100, task_group_failure())

    text = stack_trace_of(raised.value)

    assert len(text) <= 16_384
    assert text.startswith('  File "/long/')
    assert text.endswith("in fetch_price\n")


@pytest.mark.medium
def test_deep_stack_keeps_the_frame_that_raised():
    def fail():
        raise LookupError

    def descend(depth):
        return descend(depth - 1) if depth else fail()

    with exported() as received, suppress(LookupError), received.telemetry.span("shop.search"):
        descend(500)

    (log,) = received.logs
    assert attributes(log)["exception.stacktrace"].endswith("in fail\n")


@pytest.mark.security
def test_drafted_catalog_masks_a_sensitive_value_in_source_lines():
    def log_in(telemetry):
        password = "hunter2-literal"
        with suppress(KeyError), telemetry.span("shop.login", {"password": password}):
            {}["hunter2-literal"]

    telemetry, draft = Telemetry(), Draft()
    with telemetry.observe(draft.record, on_failure="raise"):
        log_in(telemetry)
    with exported(catalogs=Catalog([load_text(draft.catalogs()["shop"])])) as received:
        log_in(received.telemetry)

    (log,) = received.logs
    assert '{}["***"]' in attributes(log)["exception.stacktrace"]
    assert "hunter2" not in str([received.spans, received.logs])


@pytest.mark.medium
@pytest.mark.parametrize("signal", ["traces", "metrics", "logs"])
def test_signals_are_exported_independently(signal):
    with exported(signals=[signal]) as received:
        emit(received.telemetry)

    arrived = {"traces": received.spans, "metrics": received.metrics, "logs": received.logs}
    assert [name for name, items in arrived.items() if items] == [signal]


@pytest.mark.medium
def test_drafted_catalog_exports_the_same_names_and_no_messages():
    with exported() as before:
        emit(before.telemetry)
    telemetry, noted = Telemetry(), Draft()
    with telemetry.observe(noted.record, on_failure="raise"):
        emit(telemetry)
    drafts = {name: load_text(text) for name, text in noted.catalogs().items()}

    with exported(catalogs=Catalog(drafts.values())) as after:
        emit(after.telemetry)

    assert drafts.keys() == {"shop", "my_app"}  # OpenTelemetry has its own app.*
    assert exported_names(before) == exported_names(after)
    assert MESSAGE not in str([after.spans, after.logs])
    assert ("metric", "shop.checkout.duration", "s", "error.type") in exported_names(before)


@pytest.mark.medium
def test_fields_of_shared_catalogs_keep_their_names(project, monkeypatch):
    (project / "common.yaml").write_text(
        "{catalog: common, version: 1.0.0, brief: Fields, fields: {"
        "order: {type: string, brief: Order, key: order_id},"
        "salary: {type: number, brief: Salary, sensitivity: sensitive},"
        "card: {type: string, brief: Card, sensitivity: sensitive}}}"
    )
    monkeypatch.setenv("HELIOGRAPH_CATALOGS", "common.yaml")
    with exported() as received:
        received.telemetry.execute("shop.sent", {"salary": 9}, {"order_id": "A-17", "card": "4111"})

    (sent,) = received.logs
    assert attributes(sent) == {"common.order_id": "A-17"}


@pytest.mark.medium
def test_undeclared_event_in_a_declared_namespace_is_dropped_and_logged(
    project, monkeypatch, caplog
):
    (project / "shop.yaml").write_text(SHOP)
    monkeypatch.setenv("HELIOGRAPH_CATALOGS", "shop.yaml")
    with exported() as received:
        received.telemetry.execute("shop.opend", {"count": 1})
        received.telemetry.execute("mail.sent", {"count": 1})

    assert [item.event_name for item in received.logs] == ["mail.sent"]
    as_it_is, left_out = caplog.messages
    assert as_it_is.startswith("No catalog declares mail.*, so these events are exported")
    assert "not exported: shop.opend. Declare them, or correct their names." in left_out


@pytest.mark.medium
def test_undeclared_export_does_not_enable_guarded_events():
    with exported() as received:
        event, span = (
            received.telemetry.event("shop.sold"),
            received.telemetry.spanning("shop.pack"),
        )
        for _ in range(2):
            assert not event.handlers
            assert not span.start.handlers
            with span():
                pass
        received.telemetry.attach("h", "shop.sold", lambda *_: None)
        if event.handlers:
            event.execute({"count": 1})
        received.telemetry.detach("h")
        assert not event.handlers

    assert [item.name for item in received.spans] == ["shop.pack"] * 2
    assert [item.event_name for item in received.logs] == ["shop.sold"]
    assert received.telemetry._router.table == {}


@pytest.mark.medium
def test_duration_histogram_is_only_tagged_with_the_error_type():
    with exported() as received:
        for number in range(3):
            with received.telemetry.span("shop.pay", {"way": f"card {number}"}) as span:
                span.metadata["result"] = Error("declined") if number else "paid"

    (metric,) = received.metrics
    points = {tuple(attributes(item).items()): item.count for item in metric.histogram.data_points}
    assert points == {(): 1, (("error.type", "_OTHER"),): 2}


@pytest.mark.security
@pytest.mark.medium
def test_collections_and_secrets_are_omitted(caplog):
    given = {
        "text": "x" * 300,
        "url": "http://ada:geheim@shop.example/?token=geheim",
        "password": "geheim",
        "session_id": 17,
        "uuid": UUID(int=1),
        "day": date(2026, 12, 23),
        "share": 0.5,
        "open": True,
        "huge": 2**70,
        "nothing": None,
        "list": [1, 2],
        "infinite": float("inf"),
        "camelCase": 1,
    }
    with exported() as received:
        for _ in range(2):
            received.telemetry.execute("shop.sold", {"count": 1, "size": "small"}, given)

    assert attributes(received.logs[0]) | {"heliograph.truncated": None} == {
        "shop.count": 1,
        "shop.text": "x" * 256,
        "shop.url": "http://***@shop.example/?token=***",
        "shop.uuid": str(UUID(int=1)),
        "shop.day": "2026-12-23",
        "shop.share": 0.5,
        "shop.open": True,
        "shop.huge": str(2**70),
        "heliograph.truncated": None,
    }
    (line,) = [item for item in caplog.messages if "these values" in item]
    places = ["measurements.size", "metadata.camelCase", "metadata.infinite", "metadata.list"]
    assert f"not exported: {', '.join([f'shop.sold {each}' for each in places])}." in line
    assert "geheim" not in caplog.text
    assert received.health.unusable["logs", "undeclared_value"] == 8


@pytest.mark.medium
def test_attributes_are_limited_to_32():
    with exported() as received:
        with received.telemetry.span("shop.pay", {f"key{n}": n for n in range(31)}) as span:
            span.measurements.update(lines=3, rest=4)
        received.telemetry.execute("shop.sold", {}, {f"key{n}": n for n in range(40)})

    assert attributes(received.spans[0]).keys() == {f"shop.key{n}" for n in range(31)} | {
        "shop.lines"
    }
    assert attributes(received.logs[0]).keys() == {f"shop.key{n}" for n in range(32)}
    assert received.health.unusable["traces", "undeclared_value"] == 1
    assert received.health.unusable["logs", "undeclared_value"] == 8


@pytest.mark.medium
def test_names_beyond_200_are_dropped_and_counted(caplog):
    with exported() as received:
        for number in range(250):
            for _ in range(2):
                received.telemetry.execute(f"shop.sold{number}", {"count": 1})
        with received.telemetry.span("shop.pay"):
            pass

    assert Counter(item.event_name for item in received.logs) == {
        f"shop.sold{number}": 2 for number in range(200)
    }
    assert received.spans == []
    assert received.health.unusable["logs", "undeclared_name"] == 100
    assert received.health.unusable["traces", "undeclared_name"] == 1
    assert "shop.pay (beyond 200 names)" in caplog.text


@pytest.mark.medium
def test_undeclared_namespace_is_logged_once_with_the_draft_command(caplog):
    with exported() as received:
        for name in ("shop.sold", "mail.sent"):
            received.telemetry.execute(name, {"count": 1})
            received.bridge.flush()
            received.bridge.report()

    (line,) = caplog.messages
    assert "No catalog declares shop.*" in line
    assert "heliograph catalog draft" in line
    assert "HELIOGRAPH_CATALOGS" in line
    assert 'undeclared="export"' in line


@pytest.mark.medium
@pytest.mark.parametrize("source", ["argument", "variable"])
def test_explicit_export_policy_omits_the_notice(source, monkeypatch, caplog):
    if source == "variable":
        monkeypatch.setenv("HELIOGRAPH_UNDECLARED", "export")
    with exported(undeclared="export" if source == "argument" else None) as received:
        received.telemetry.execute("shop.sold", {"count": 1})

    assert [item.event_name for item in received.logs] == ["shop.sold"]
    assert caplog.messages == []


@pytest.mark.medium
def test_explicit_export_policy_still_reports_an_omitted_catalog(project, monkeypatch, caplog):
    (project / "shop.yaml").write_text(SHOP)
    monkeypatch.setenv("HELIOGRAPH_CATALOGS", "shop.yaml")
    with exported(catalogs=["heliograph"], undeclared="export") as received:
        received.telemetry.execute("shop.opened", {})

    (line,) = caplog.messages
    assert "shop.* is not among the exported catalogs" in line


@pytest.mark.medium
def test_undeclared_export_can_be_disabled(monkeypatch, caplog):
    with exported(undeclared="drop") as by_argument:
        emit(by_argument.telemetry)
    monkeypatch.setenv("HELIOGRAPH_UNDECLARED", "drop")
    with exported() as by_variable:
        emit(by_variable.telemetry)
    with exported(undeclared="export") as argument_wins:
        emit(argument_wins.telemetry)

    monkeypatch.setenv("HELIOGRAPH_UNDECLARED", "false")
    with exported() as by_another_word:
        emit(by_another_word.telemetry)

    assert (
        exported_names(by_argument)
        == exported_names(by_variable)
        == exported_names(by_another_word)
        == set()
    )
    assert "HELIOGRAPH_UNDECLARED is 'false'" in caplog.text
    assert "No catalog declares" not in caplog.text
    assert len(argument_wins.spans) == 3
    with pytest.raises(ConfigurationError, match="undeclared"):
        configure("none", undeclared="maybe", telemetry=Telemetry())


@pytest.mark.medium
def test_explicit_catalogs_disable_undeclared_export_by_default():
    def sold(**options):
        with exported(catalogs=Catalog([load_text(SHOP)]), **options) as received:
            received.telemetry.execute("shop.opened", {})
            received.telemetry.execute("mail.sent", {})
            # This event belongs to an installed catalog that was not selected.
            received.telemetry.execute("heliograph.catalog.violation", {})
        return [item.event_name for item in received.logs]

    assert sold() == ["shop.opened"]
    assert sold(undeclared="export") == ["shop.opened", "mail.sent"]


@pytest.mark.medium
def test_invalid_catalog_disables_undeclared_export(project, monkeypatch, caplog):
    (project / "shop.yaml").write_text(SHOP + "nonsense: 1")
    monkeypatch.setenv("HELIOGRAPH_CATALOGS", "shop.yaml")
    with exported() as received:
        emit(received.telemetry)

    assert exported_names(received) == set()
    assert "can't be used" in caplog.text


def test_namespace_of_an_invalid_installed_catalog_is_not_exported():
    set_unreadable("installed", ["stall"])
    undeclared = UndeclaredTracker(Catalog([]), Telemetry(), discovered=True, exported=True)
    assert undeclared.is_exported("shop.sold")
    assert not undeclared.is_exported("stall.sold")


@pytest.mark.medium
def test_concurrent_first_events_are_all_exported(monkeypatch):
    recorder = Aggregate.recorder
    # Delay the thread that creates the histogram, so that the others overtake it.
    monkeypatch.setattr(Aggregate, "recorder", lambda *a: (recorder(*a), time.sleep(0.05))[0])

    def work():
        with received.telemetry.span("shop.pay"):
            received.telemetry.execute("shop.sold", {"count": 1})

    with exported() as received:
        run_concurrently(*[work] * 16)

    assert (len(received.spans), len(received.logs)) == (16, 16)
    assert {item.span_id for item in received.logs} == {item.span_id for item in received.spans}
    (metric,) = received.metrics
    assert metric.histogram.data_points[0].count == 16


@pytest.mark.medium
def test_key_first_seen_by_two_threads_gets_one_name():
    together = threading.Barrier(2)

    class Key(str):
        __slots__ = ()

        def __str__(self):  # called to find a name for the key, while it has none
            together.wait(WAIT_TIMEOUT_S)
            return "order"

    def work():
        received.telemetry.execute("shop.sold", {}, {Key("order"): 1})

    with exported() as received:
        run_concurrently(*[work] * 2)

    assert [attributes(item) for item in received.logs] == [{"shop.order": 1}] * 2


@pytest.mark.medium
def test_spans_nest_and_are_current_in_their_event_handlers():
    with exported() as received:
        telemetry = received.telemetry
        for stage in ("start", "stop"):
            telemetry.attach(
                stage, f"shop.pay.{stage}", lambda *_: telemetry.execute("mail.sent", {})
            )
        with telemetry.span("shop.checkout"), telemetry.span("shop.pay"):
            pass

    inner, outer = received.spans
    assert inner.parent_span_id == outer.span_id
    assert [item.span_id for item in received.logs] == [inner.span_id] * 2


@pytest.mark.medium
def test_tail_sampling_and_bound_fields_apply_to_undeclared_spans():
    with (
        exported(tail_sampling=TailSampling(sample_ratio=0.0)) as received,
        heliograph.bind(tenant="nord"),
    ):
        with received.telemetry.span("shop.pay"):
            pass
        with suppress(ValueError), received.telemetry.span("shop.refund"):
            raise ValueError

    (span,) = received.spans
    assert (span.name, attributes(span)["tenant"]) == ("shop.refund", "nord")
    assert len(received.metrics) == 2


@pytest.mark.medium
def test_duration_histogram_is_exported_in_multiprocess_mode(project, monkeypatch):
    # A newly elected worker exports immediately, which would repeat the metric.
    monkeypatch.setattr("heliograph.otel._backends.pipeline_metrics._ELECTION_INTERVAL_S", NEVER_S)
    with (
        exported(multiprocess_dir=project / "run") as received,
        received.telemetry.span("shop.pay"),
    ):
        pass

    (metric,) = received.metrics
    assert metric.name == "shop.pay.duration"
    assert metric.histogram.data_points[0].count == 1


@pytest.mark.medium
def test_undeclared_export_stops_with_the_bridge():
    with exported() as received:
        open_span = received.telemetry.span("shop.pay")
        open_span.__enter__()
    received.telemetry.execute("shop.sold", {})
    open_span.__exit__(None, None, None)

    (span,) = received.spans
    assert attributes(span)["heliograph.orphan"]
    assert received.logs == []


@pytest.mark.medium
def test_application_providers_receive_undeclared_events():
    spans, reader = InMemorySpanExporter(), InMemoryMetricReader()
    logs = InMemoryLogRecordExporter()
    tracers = TracerProvider(shutdown_on_exit=False)
    tracers.add_span_processor(SimpleSpanProcessor(spans))
    loggers = LoggerProvider(shutdown_on_exit=False)
    loggers.add_log_record_processor(SimpleLogRecordProcessor(logs))
    meters = MeterProvider([reader], shutdown_on_exit=False)
    telemetry = Telemetry()

    with instrument(
        tracer_provider=tracers, meter_provider=meters, logger_provider=loggers, telemetry=telemetry
    ):
        for number in range(2):
            with telemetry.span("shop.pay", {"order_id": number}):
                telemetry.execute("shop.sold", {"count": 1})
        metrics = [
            metric
            for resource in reader.get_metrics_data().resource_metrics
            for scope in resource.scope_metrics
            for metric in scope.metrics
        ]

    assert [dict(item.attributes) for item in spans.get_finished_spans()] == [
        {"shop.order_id": number} for number in range(2)
    ]
    assert [item.log_record.event_name for item in logs.get_finished_logs()] == ["shop.sold"] * 2
    (metric,) = [item for item in metrics if item.name == "shop.pay.duration"]
    assert [point.count for point in metric.data.data_points] == [2]


FORKING = """
import os, sys
import heliograph
from heliograph import otel

bridge = otel.configure(sys.argv[1], auto_instrument=True, service_name="shop", exit_timeout=120)

def work(name):
    with heliograph.span(name):
        heliograph.execute("shop.sold", {"count": 1})

work("shop.parent")
child = os.fork()
work("shop.parent")
work("shop.child" if child == 0 else "shop.later")
if child == 0:
    bridge.flush(120)
    os._exit(0)
os.waitpid(child, 0)
"""


@pytest.mark.thorough
def test_undeclared_export_works_with_forks_and_auto_instrumentation(receiver):
    run_script(FORKING, receiver.endpoint())
    spans, logs = receiver.accepted("traces"), receiver.accepted("logs")
    metrics = [item for item in receiver.accepted("metrics") if item.name.startswith("shop.")]

    assert Counter(item.name for item in spans) == {
        "shop.parent": 3,
        "shop.child": 1,
        "shop.later": 1,
    }
    assert [item.event_name for item in logs if item.event_name] == ["shop.sold"] * 5
    counts = Counter()
    for item in metrics:
        counts[item.name] += sum(point.count for point in item.histogram.data_points)
    assert counts == {
        "shop.parent.duration": 3,
        "shop.child.duration": 1,
        "shop.later.duration": 1,
    }


def test_exception_under_any_key_is_reduced_to_its_class():
    with exported() as received:
        received.telemetry.execute("shop.payment.failed", {}, {"error": ValueError("private")})

    (log,) = received.logs
    assert attributes(log) == {"exception.type": "ValueError"}


@pytest.mark.medium
def test_metadata_that_is_changed_in_place_during_a_span_is_exported():
    metadata = {"telemetry_span_context": 1, "state": "open"}
    with exported() as received:
        received.telemetry.execute("shop.checkout.start", {}, metadata)
        metadata["state"] = "paid"
        received.telemetry.execute("shop.checkout.stop", {"duration": 1}, metadata)

    assert [attributes(span) for span in received.spans] == [{"shop.state": "paid"}]


@pytest.mark.medium
def test_plain_event_keeps_its_duration_also_with_a_drafted_catalog():
    def emit_query(telemetry):
        telemetry.execute("cart.query", {"duration": 1234, "rows": 3, "system_time": 10**18})

    telemetry, draft = Telemetry(), Draft()
    with telemetry.observe(draft.record, on_failure="raise"):
        emit_query(telemetry)

    for catalogs in None, Catalog([load_text(draft.catalogs()["cart"])]):
        with exported(catalogs=catalogs) as received:
            emit_query(received.telemetry)

        (log,) = received.logs
        assert attributes(log) == {"cart.duration": 1234, "cart.rows": 3}
        assert log.time_unix_nano == 10**18
