# SPDX-License-Identifier: Apache-2.0
"""Declaring an event never hides a failure, exposes a secret, or silently drops a field.

Each operation runs once as in development and then once as in production, and a catalog only knows
the first run. What holds for the export without a catalog must also hold with each kind of catalog,
unless the operation is in `DIFFERENCES`. The manual lists those in `opentelemetry/mapping.md`.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cache
from typing import Any
from urllib.parse import urlsplit

import pytest
from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import SimpleLogRecordProcessor
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor

import heliograph
from heliograph import Error, Ok, Telemetry, otel
from heliograph._tools.drafts.draft import Draft
from heliograph.catalog import Catalog, load_text
from tests.support.collectors import FakeCollector
from tests.support.exporting import NEVER_S, exporting
from tests.support.known_catalogs import forget_catalogs
from tests.support.standalone import import_standalone
from tests.support.timeouts import WAIT_TIMEOUT_S

NAME = "shop.charge"
SECRET = "hush4471word"
BROKER = f"amqp://app:{SECRET}@mq/"

# -- Facts about an export -------------------------------------------------------------------------

Fact = Callable[[FakeCollector], bool]


def points(collector):
    latest = {metric.name: metric for metric in collector.metrics if metric.name.startswith(NAME)}
    return [point for metric in latest.values() for point in metric.points]


def span_fails(collector):
    return [span.status for span in collector.spans] == ["unset", "error"]


def metric_fails(collector):
    counts = {"error.type" in point.attributes: point.count for point in points(collector)}
    return counts == {False: 1, True: 1}


def log_fails(collector):
    return ["error.type" in log.attributes for log in collector.logs] == [False, True]


def succeeds(collector):
    items = [*collector.spans, *collector.logs, *points(collector)]
    return not any("error.type" in item.attributes for item in items)


def has_histogram(collector):
    return sum(point.count for point in points(collector)) == 2


def hides_secret(collector):
    return SECRET not in str(collector.batches)


@cache
def has(value):
    def has_value(collector):
        return any(value in item.attributes.values() for item in collector.spans + collector.logs)

    has_value.__name__ = f"has {value!r}"
    return has_value


FAILS = (span_fails, metric_fails)
HIDDEN = (hides_secret,)
KEPT = (has("sold_out"),)

# -- Operations ------------------------------------------------------------------------------------


@dataclass
class Operation:
    """A span, or a plain event, with the metadata of its two runs."""

    facts: tuple[Fact, ...]
    development: Mapping[str, Any] = field(default_factory=dict)
    production: Mapping[str, Any] = field(default_factory=dict)
    declared_as: str = "string"
    """The type of the fields in the handwritten catalog."""
    body: Callable[[], object] | None = None
    """Runs inside the production span."""
    is_span: bool = True
    tags: tuple[str, ...] | None = ("error.type",)
    """The tags of the handwritten histogram, which None omits."""


def changes(facts, key, development, production, declared_as="string", **options):
    return Operation(facts, {key: development}, {key: production}, declared_as, **options)


def adds(facts, key, value, **options):
    return Operation(facts, production={key: value}, **options)


@dataclass
class Login:
    user: str
    password: str


def raise_with_secret():
    raise ValueError(f"password={SECRET}")


def raise_on_line_with_secret():
    return {"password": "hush4471word"}["user"]


def raise_with_unnamed_secret():
    raise ValueError(SECRET)


def raise_on_line_with_unnamed_secret():
    return {"note": "hush4471word"}["user"]


def cancel():
    raise asyncio.CancelledError


def set_status():
    trace.get_current_span().set_status(trace.StatusCode.ERROR)


DECLINED = Error("declined")
PRIVATE_FAILURE = (*FAILS, hides_secret, has("_OTHER"))
OPERATIONS = {
    # Failures
    "exception": Operation((*FAILS, has("ValueError")), body=raise_with_secret),
    "cancellation": Operation(FAILS, body=cancel),
    "status": Operation((span_fails,), body=set_status),
    "unlisted Error": adds(PRIVATE_FAILURE, "result", Error(SECRET)),
    "unlisted Error of an exception": adds(
        (*FAILS, hides_secret, has("OSError")), "result", Error(OSError(SECRET))
    ),
    "unlisted exception as result": adds((*FAILS, has("TimeoutError")), "result", TimeoutError()),
    "unlisted Ok": adds((succeeds, hides_secret), "result", Ok(SECRET)),
    "Error after Ok": changes(FAILS, "result", Ok(1), DECLINED, "result"),
    "Error after None": changes(FAILS, "result", None, DECLINED, "result"),
    "Error after text": changes(PRIVATE_FAILURE, "result", "paid", Error(f"password={SECRET}")),
    "Error after a mapping": changes(FAILS, "result", {"id": 1}, DECLINED, "map"),
    "Error after an object": changes((*FAILS, has("_OTHER")), "result", object(), DECLINED, "any"),
    "Error after a number": changes(PRIVATE_FAILURE, "result", 200, Error(SECRET), "int"),
    "exception after an object": changes(FAILS, "result", object(), TimeoutError(), "any"),
    "Error under another key": changes((succeeds,), "outcome", "paid", DECLINED, "any"),
    "event with unlisted Error": adds(
        (log_fails, hides_secret), "result", Error(SECRET), is_span=False
    ),
    "event with Error after text": changes((log_fails,), "result", "a", DECLINED, is_span=False),
    # Secrets
    "URL password": changes((hides_secret, has("amqp://***@mq/")), "broker", "amqp://mq/", BROKER),
    "URL password without user": changes(HIDDEN, "cache", "redis://db", f"redis://:{SECRET}@db"),
    "URL parameter": changes(HIDDEN, "link", "https://api/", f"https://api/?token={SECRET}"),
    "URL in text": changes(HIDDEN, "detail", "fine", f"can't reach {BROKER} today"),
    "URL in an event": changes(HIDDEN, "broker", "amqp://mq/", BROKER, is_span=False),
    "URL in a list": changes(HIDDEN, "brokers", ["amqp://mq/"], [BROKER], "string[]"),
    "URL in any": changes(HIDDEN, "settings", "none", {"brokers": [BROKER]}, "any"),
    "URL object": changes(HIDDEN, "broker", "amqp://mq/", urlsplit(BROKER)),
    "URL as a tag": changes(HIDDEN, "broker", "amqp://mq/", BROKER, tags=("broker",)),
    "URL token": changes(HIDDEN, "remote", "https://git/", f"https://{SECRET}@git/"),
    "secret in text": changes(HIDDEN, "detail", "fine", f"rejected Bearer {SECRET}"),
    "assigned secret": changes(HIDDEN, "dsn", "UID=app", f"UID=app;PWD={SECRET}"),
    "JSON Web Token": changes(HIDDEN, "detail", "fine", f"got eyJhbGciOiJub25lIn0.e30.{SECRET}"),
    "credential's name": changes(HIDDEN, "password", "development", SECRET),
    "secret name": changes(HIDDEN, "token", "development", SECRET),
    "secret key in a map": changes(HIDDEN, "headers", {"a": "b"}, {"Authorization": SECRET}, "map"),
    "mapping after text": changes(HIDDEN, "reply", "fine", {"client_secret": SECRET}),
    "object after text": changes(HIDDEN, "who", "guest", Login("ann", SECRET)),
    "secret in an exception": Operation(HIDDEN, body=raise_with_secret),
    "secret in a source line": Operation(HIDDEN, body=raise_on_line_with_secret),
    "exception message": Operation(HIDDEN, body=raise_with_unnamed_secret),
    "source line": Operation(HIDDEN, body=raise_on_line_with_unnamed_secret),
    "reason": changes(HIDDEN, "result", Ok(1), Error(SECRET), "result"),
    # Fields and metrics
    "field after None": changes(KEPT, "note", None, "sold_out"),
    "field of a span that raises": changes(KEPT, "step", "a", "sold_out", body=raise_with_secret),
    "text after a number": changes(KEPT, "order", 7, "sold_out", "int"),
    "unlisted field": adds(KEPT, "decline_code", "sold_out"),
    "unlisted field of a span that raises": adds(KEPT, "step", "sold_out", body=cancel),
    "unlisted reason of a span": adds(KEPT, "reason", "sold_out"),
    "unlisted reason": adds(KEPT, "reason", "sold_out", is_span=False),
    "unlisted kind": adds(KEPT, "kind", "sold_out", is_span=False),
    "unlisted exception": adds((has("TimeoutError"),), "error", TimeoutError(), is_span=False),
    "listed reason": changes(KEPT, "reason", "closed", "sold_out", is_span=False),
    "listed kind": changes(KEPT, "kind", "closed", "sold_out", is_span=False),
    "no metric": Operation((has_histogram,), tags=None),
    "metric without tags": Operation((metric_fails,), body=cancel, tags=()),
}

# -- Deliberate differences ------------------------------------------------------------------------

# Without a bridge, a standalone module calls the application's providers itself.
UNBRIDGED = frozenset({"unbridged"})
WRITTEN = UNBRIDGED | {"handwritten", "standalone"}
ALL = WRITTEN | {"drafted"}


@dataclass
class Difference:
    """Why some kinds of catalog lose the facts of an operation, and what is logged about it."""

    catalogs: frozenset[str]
    reason: str
    warning: str = ""


def undeclared(key):
    reason = "An undeclared field isn't exported, because it may be a renamed sensitive one."
    return Difference(ALL, reason, f"metadata.{key}. Declare them")


DIFFERENCES = {
    "exception after an object": Difference(ALL, "A bare exception in an `any` field is data."),
    "URL token": Difference(ALL, "A lone user name is usually no secret, as in `ssh://git@host`."),
    "secret in text": Difference(ALL, "A declared string only loses what can't be data."),
    "assigned secret": Difference(UNBRIDGED, "The module only has the rules for URLs and names."),
    "JSON Web Token": Difference(UNBRIDGED, "The module only has the rules for URLs and names."),
    "secret name": Difference(WRITTEN, "Declaring a field is the way to export such a name."),
    "object after text": Difference(UNBRIDGED, "The module only has the rules for URLs and names."),
    "secret in an exception": Difference(UNBRIDGED, "The application's SDK decides."),
    "secret in a source line": Difference(UNBRIDGED, "The application's SDK decides."),
    "exception message": Difference(WRITTEN, "`exceptions: text` is the default."),
    "source line": Difference(ALL, "`exceptions: text` and `frames` export source lines."),
    "reason": Difference(WRITTEN, "`type: result` exports the reason unless it is sensitive."),
    "field after None": Difference(frozenset({"drafted"}), "The draft can't know the type."),
    "text after a number": Difference(ALL, "An attribute has one type.", "expected int, got str"),
    "unlisted field": undeclared("decline_code"),
    "unlisted field of a span that raises": undeclared("step"),
    "unlisted reason of a span": undeclared("reason"),
    "unlisted reason": undeclared("reason"),
    "unlisted kind": undeclared("kind"),
    "unlisted exception": undeclared("error"),
    "listed reason": Difference(WRITTEN, "That name means an exception.", "key: reason"),
    "listed kind": Difference(WRITTEN, "That name means how a span failed.", "key: kind"),
    "no metric": Difference(WRITTEN, "A catalog only exports the metrics that it declares."),
    "metric without tags": Difference(WRITTEN, "A metric only has the tags that it lists."),
}
# A module without a bridge only knows the keys that it exports, and has no such warnings.
SILENT_CATALOGS = UNBRIDGED
# The module serializes any object in a `string` field, including the reason of an `Error`.
DIFFERENCES_IN_ONE_FACT = {("Error after text", "unbridged"): hides_secret}

# -- Running an operation --------------------------------------------------------------------------


def run(operation, emit_event, open_span, *, in_production):
    metadata = operation.production if in_production else operation.development
    if not operation.is_span:
        emit_event({}, metadata)
        return
    with suppress(ValueError, KeyError, asyncio.CancelledError), open_span() as span:
        span.metadata.update(metadata)
        if in_production and operation.body is not None:
            operation.body()


def emitters_of(telemetry):
    return telemetry.event(NAME).execute, lambda: telemetry.span(NAME)


def draft_catalog(operation):
    draft = Draft()
    telemetry = Telemetry()
    with telemetry.observe(draft.record):
        run(operation, *emitters_of(telemetry), in_production=False)
    return draft.catalogs()["shop"]


def write_catalog(operation):
    keys = list(operation.development)
    fields = {key: {"type": operation.declared_as, "brief": "A value"} for key in keys}
    uses = {"metadata": [f"{key}?" for key in keys]} if keys else {}
    catalog = {"catalog": "shop", "version": "0.1.0", "brief": "A shop"}
    if fields and fields.keys().isdisjoint({"reason", "kind"}):  # those are standard fields
        catalog["fields"] = fields
    if not operation.is_span:
        catalog["events"] = {NAME: {"brief": "A charge", **uses}}
        return json.dumps(catalog, indent=1)
    catalog["spans"] = {NAME: {"brief": "A charge", **({"stop": uses} if uses else {})}}
    if operation.tags is not None:
        metric = {"brief": "Latency", "instrument": "histogram", "event": NAME}
        metric |= {"measurement": "duration", "unit": "s"}
        if operation.tags:
            metric["tags"] = operation.tags
        catalog["metrics"] = {f"{NAME}.duration": metric}
    return json.dumps(catalog, indent=1)


@contextmanager
def sdk_providers(collector: FakeCollector) -> Iterator[dict[str, Any]]:
    tracers = TracerProvider(shutdown_on_exit=False)
    tracers.add_span_processor(SimpleSpanProcessor(OTLPSpanExporter(f"{collector.http}/v1/traces")))
    exporter = OTLPMetricExporter(f"{collector.http}/v1/metrics")
    reader = PeriodicExportingMetricReader(exporter, NEVER_S * 1000)
    meters = MeterProvider([reader], shutdown_on_exit=False)
    loggers = LoggerProvider(shutdown_on_exit=False)
    loggers.add_log_record_processor(
        SimpleLogRecordProcessor(OTLPLogExporter(f"{collector.http}/v1/logs"))
    )
    try:
        yield {"tracer_provider": tracers, "meter_provider": meters, "logger_provider": loggers}
    finally:
        for provider in tracers, meters, loggers:
            provider.shutdown()


@contextmanager
def bridged(setup, collector, catalog, telemetry):
    if setup == "configure":
        with exporting(collector, catalog, telemetry=telemetry):
            yield
        return
    with (
        sdk_providers(collector) as providers,
        otel.instrument(catalog, telemetry=telemetry, **providers) as bridge,
    ):
        yield
        bridge.flush(WAIT_TIMEOUT_S)


def export(operation, kind, setup, collector):
    def run_twice(emit_event, open_span):
        for in_production in False, True:
            run(operation, emit_event, open_span, in_production=in_production)

    if kind in {"standalone", "unbridged"}:
        module = import_standalone(write_catalog(operation))
        emitters = getattr(module.CHARGE, "execute", None), module.CHARGE
        if kind == "unbridged":
            with sdk_providers(collector) as providers:
                module.use_providers(*providers.values())
                run_twice(*emitters)
        else:
            with bridged(setup, collector, None, heliograph.default()):
                run_twice(*emitters)
        return
    catalog = None
    if kind != "none":
        create = draft_catalog if kind == "drafted" else write_catalog
        catalog = Catalog([load_text(create(operation))])
    telemetry = Telemetry()
    with bridged(setup, collector, catalog, telemetry):
        run_twice(*emitters_of(telemetry))


@pytest.fixture(autouse=True)
def without_project_catalogs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    yield
    forget_catalogs()


def list_cells():
    setups = [("unbridged", "sdk")] + [
        (kind, setup)
        for kind in ("none", "drafted", "handwritten", "standalone")
        for setup in ("configure", "instrument")
    ]
    for name in OPERATIONS:
        for kind, setup in setups:
            is_main = name in {"unlisted Error", "URL password"} and setup != "instrument"
            marks = pytest.mark.security if is_main else ()
            yield pytest.param(name, kind, setup, marks=marks, id=f"{name}, {kind}, {setup}")


@pytest.mark.thorough
@pytest.mark.parametrize(("name", "kind", "setup"), [*list_cells()])
def test_operation_has_the_same_outcome_with_a_catalog(collector, caplog, name, kind, setup):
    operation = OPERATIONS[name]

    export(operation, kind, setup, collector)

    assert len(collector.spans if operation.is_span else collector.logs) == 2
    lost = {fact for fact in operation.facts if not fact(collector)}
    difference = DIFFERENCES.get(name)
    if difference is not None and kind in difference.catalogs:
        assert lost == set(operation.facts), f"this is no longer true: {difference.reason}"
        if difference.warning and kind not in SILENT_CATALOGS:
            assert caplog.text.count(difference.warning) == 1
    else:
        assert lost == {DIFFERENCES_IN_ONE_FACT.get((name, kind))} - {None}
