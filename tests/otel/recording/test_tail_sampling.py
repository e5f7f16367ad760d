# SPDX-License-Identifier: Apache-2.0
"""Tail sampling exports either all spans of a trace or none."""

from __future__ import annotations

import contextvars
import random
from contextlib import contextmanager

import pytest
from opentelemetry import context as otel_context
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.id_generator import RandomIdGenerator
from opentelemetry.sdk.trace.sampling import (
    ALWAYS_ON,
    Decision,
    ParentBased,
    ParentBasedTraceIdRatio,
    SamplingResult,
    TraceIdRatioBased,
)
from opentelemetry.trace import (
    NonRecordingSpan,
    SpanContext,
    TraceFlags,
    TraceState,
    get_current_span,
    set_span_in_context,
)

from heliograph.otel import TailSampling
from heliograph.otel._recording import tail_sampling
from tests.support.bakery import bakery_catalog
from tests.support.exporting import exporting, run_script
from tests.support.scripted_collector import serve_otlp_http


@pytest.fixture(autouse=True)
def restore_context():
    """Keep a span that a test leaves open from becoming the parent of later tests' spans."""
    token = otel_context.attach(otel_context.get_current())
    yield
    otel_context.detach(token)


class SeededIdGenerator(RandomIdGenerator):
    """Generates the same IDs in every run."""

    def __init__(self):
        self._random = random.Random(7)

    def generate_span_id(self):
        return self._random.getrandbits(64)

    def generate_trace_id(self):
        return self._random.getrandbits(128)


@contextmanager
def exporting_spans(**options):
    """Yield a dispatcher, and a list that holds its exported spans after the block."""
    spans = []
    options |= {"signals": ["traces"], "id_generator": SeededIdGenerator()}
    with serve_otlp_http() as receiver, exporting(receiver, bakery_catalog(), **options) as app:
        yield app.telemetry, spans
    spans += receiver.accepted("traces")


def bake(telemetry, *, fails=False):
    try:
        with telemetry.span("bakery.bake"), telemetry.span("bakery.knead"):
            if fails:
                raise ValueError("no flour")
    except ValueError:
        pass


@pytest.mark.medium
def test_failed_traces_are_kept_and_others_are_sampled_with_a_threshold():
    with exporting_spans(tail_sampling=TailSampling(sample_ratio=0.25)) as (telemetry, received):
        for number in range(400):
            bake(telemetry, fails=number % 100 == 0)
    states = [span.trace_state for span in received]
    assert states.count("ot=th:0") == 2 * 4
    rest = states.count("ot=th:c")
    assert rest == len(received) - 8
    assert 2 * 70 < rest < 2 * 130
    assert len({span.trace_id for span in received}) * 2 == len(received)


@pytest.mark.medium
def test_slow_traces_are_kept():
    with exporting_spans(tail_sampling=TailSampling(sample_ratio=0, slow=0)) as (
        telemetry,
        received,
    ):
        bake(telemetry)
    assert len(received) == 2
    with exporting_spans(tail_sampling=TailSampling(sample_ratio=0, slow=600)) as (
        telemetry,
        received,
    ):
        bake(telemetry)
    assert received == []


@pytest.mark.medium
def test_span_buffer_is_bounded_and_released_at_shutdown(monkeypatch):
    monkeypatch.setattr(tail_sampling, "_MAX_BUFFERED_SPANS", 10)
    monkeypatch.setattr(tail_sampling, "_MAX_TRACKED_TRACES", 5)
    with exporting_spans(tail_sampling=TailSampling(sample_ratio=1)) as (telemetry, received):
        for _ in range(20):
            bake(telemetry)
        with telemetry.span("bakery.bake"):
            for _ in range(25):
                with telemetry.span("bakery.knead"):
                    pass
    assert len(received) == 2 * 20 + 26
    # The bridge shuts down while a span is open.
    with exporting_spans(tail_sampling=TailSampling(sample_ratio=1)) as (telemetry, received):
        telemetry.span("bakery.bake").__enter__()
        with telemetry.span("bakery.knead"):
            pass
    assert {span.name for span in received} == {"bake bread", "bakery.knead"}


def test_failure_after_the_request_exports_the_whole_trace():
    def request(telemetry, *, fails):
        with telemetry.span("bakery.bake"):
            task = contextvars.copy_context()
        task.run(bake, telemetry)
        task.run(bake, telemetry, fails=fails)
        task.run(bake, telemetry)

    with exporting_spans(tail_sampling=TailSampling(sample_ratio=0)) as (telemetry, received):
        request(telemetry, fails=False)
        assert not received
        request(telemetry, fails=True)
    assert len(received) == 7
    assert len({span.trace_id for span in received}) == 1
    # Three spans ended while the trace was unsampled, so they must not be extrapolated.
    assert sorted(span.trace_state for span in received) == [""] * 3 + ["ot=th:0"] * 4


@pytest.mark.medium
def test_unsampled_traces_are_evicted_first(monkeypatch):
    monkeypatch.setattr(tail_sampling, "_MAX_BUFFERED_SPANS", 10)
    rule = TailSampling(sample_ratio=0)
    with (
        exporting_spans(tail_sampling=rule) as (telemetry, received),
        telemetry.span("bakery.bake"),
    ):
        for _ in range(20):
            contextvars.Context().run(bake, telemetry)
        bake(telemetry, fails=True)
    assert len(received) == 3
    assert len({span.trace_id for span in received}) == 1


@pytest.mark.medium
def test_sampling_rate_holds_behind_a_sampler_without_threshold():
    sampler = ParentBasedTraceIdRatio(0.1)
    rule = TailSampling(sample_ratio=0.5)
    with exporting_spans(tail_sampling=rule, sampler=sampler) as (telemetry, received):
        for _ in range(2000):
            bake(telemetry)
        bake(telemetry, fails=True)
    assert 2 * 70 < len(received) < 2 * 130
    assert {span.trace_state for span in received} == {""}


@pytest.mark.medium
@pytest.mark.parametrize(
    ("sent", "exported"),
    [
        ("ot=th:8", "ot=th:c"),
        ("ot=rv:{random};th:8,shop=1", "ot=th:c;rv:{random},shop=1"),
        ("ot=rv:{random},shop=1", "ot=rv:{random},shop=1"),
        ("ot=th:0", "ot=th:8"),
        ("ot=th:wrong", ""),
        ("", ""),
    ],
)
def test_exported_threshold_combines_upstream_and_local_sampling(sent, exported):
    generator = random.Random(3)
    states = set()
    with exporting_spans(tail_sampling=TailSampling(sample_ratio=0.5)) as (telemetry, received):
        for _ in range(400):
            # The upstream sampler only keeps randomness values in the upper half.
            upstream_random = f"{generator.getrandbits(55) | 1 << 55:014x}"
            id_random = upstream_random if "{" not in sent else f"{generator.getrandbits(56):014x}"
            headers = {
                "traceparent": f"00-{generator.getrandbits(72):018x}{id_random}-{1:016x}-01",
                "tracestate": sent.format(random=upstream_random),
            }
            states.add(exported.format(random=upstream_random))
            with telemetry.propagator.extract(headers):
                bake(telemetry)
    assert 2 * 150 < len(received) < 2 * 250 or sent == "ot=th:0"
    assert {span.trace_state for span in received} <= states


def test_inconsistent_upstream_threshold_is_removed():
    headers = {"traceparent": f"00-{1:032x}-{1:016x}-01", "tracestate": "ot=th:8"}
    rule = TailSampling(sample_ratio=0.5)
    with (
        exporting_spans(tail_sampling=rule) as (telemetry, received),
        telemetry.propagator.extract(headers),
    ):
        bake(telemetry, fails=True)
    assert [span.trace_state for span in received] == ["", ""]


@pytest.mark.medium
def test_downstream_service_samples_the_same_traces():
    headers = []
    rule = TailSampling(sample_ratio=0.25)
    with exporting_spans(tail_sampling=rule) as (telemetry, first):
        for _ in range(200):
            with telemetry.span("bakery.bake"):
                headers.append({})
                telemetry.propagator.inject(headers[-1])
    with exporting_spans(tail_sampling=rule) as (telemetry, second):
        for carrier in headers:
            with telemetry.propagator.extract(carrier):
                bake(telemetry)
    assert {span.trace_id for span in first} == {span.trace_id for span in second}
    assert {span.trace_state for span in second} == {"ot=th:c"}


def test_threshold_is_reported_where_the_sampler_allows():
    parent = SpanContext(1, 1, True, TraceFlags(1), TraceState([("ot", "th:4")]))
    nothing = SpanContext(0, 0, False)

    def threshold(sampler, parent, state=None):
        result = SamplingResult(Decision.RECORD_AND_SAMPLE, trace_state=state)
        return tail_sampling._threshold_of(sampler, parent, result)

    assert threshold(ALWAYS_ON, parent) == 0
    assert threshold(TraceIdRatioBased(1), nothing) == 0
    assert threshold(TraceIdRatioBased(0.5), nothing) is None
    assert threshold(TraceIdRatioBased(0.5), parent, parent.trace_state) is None
    assert threshold(ParentBased(TraceIdRatioBased(0.5)), parent, parent.trace_state) == 4 << 52
    other = ParentBased(ALWAYS_ON, remote_parent_sampled=TraceIdRatioBased(0.5))
    assert threshold(other, parent, parent.trace_state) is None

    class Consistent(TraceIdRatioBased):
        """Writes its threshold, as the specification's newer samplers do."""

    assert threshold(Consistent(0.5), nothing, TraceState([("ot", "th:8")])) == 8 << 52


@pytest.mark.parametrize(
    ("name", "value"), [("sample_ratio", 1.5), ("sample_ratio", -1), ("slow", -1.0)]
)
def test_out_of_range_settings_are_rejected(name, value):
    with pytest.raises(ValueError, match=f"TailSampling: {name} must be .*, got {value}"):
        TailSampling(**{name: value})


def test_renamed_sdk_context_attribute_is_logged_once(caplog):
    original = SpanContext(1, 1, False, TraceFlags(1), TraceState())

    class RenamedSpan(ReadableSpan):
        context = original

    span = ReadableSpan("current SDK", original)
    tail_sampling._set_threshold(span, 1 << 55)
    assert span.context.trace_state["ot"] == "th:8"
    assert caplog.messages == []

    for _ in range(2):
        tail_sampling._set_threshold(RenamedSpan("future SDK"), 1 << 55)
    (message,) = caplog.messages
    assert "has no ReadableSpan._context" in message


def test_span_may_end_while_its_thread_updates_the_buffer(monkeypatch):
    """The garbage collector can close an abandoned generator at any allocation."""
    hash_trace_id = tail_sampling._hash
    with exporting_spans(tail_sampling=TailSampling(sample_ratio=1e-9)) as (telemetry, received):
        finalizers = [lambda: contextvars.Context().run(bake, telemetry, fails=True)]

        def collect_garbage_and_hash(trace_id):
            while finalizers:
                finalizers.pop()()
            return hash_trace_id(trace_id)

        monkeypatch.setattr(tail_sampling, "_hash", collect_garbage_and_hash)
        monkeypatch.setattr(tail_sampling, "_threshold_in", lambda _state: None)
        bake(telemetry)
    assert [span.name for span in received] == ["bakery.knead", "bake bread"]


@pytest.mark.medium
def test_roots_that_never_end_do_not_disable_late_failures(monkeypatch):
    monkeypatch.setattr(tail_sampling, "_MAX_TRACKED_TRACES", 5)
    with exporting_spans(tail_sampling=TailSampling(sample_ratio=0)) as (telemetry, received):
        for number in range(10):
            metadata = {"telemetry_span_context": number}
            contextvars.Context().run(telemetry.execute, "bakery.pay.start", {}, metadata)
        with telemetry.span("bakery.serve"):
            with telemetry.span("bakery.knead"):
                pass
            bake(telemetry, fails=True)
    assert len(received) == 4


@pytest.mark.medium
def test_health_checks_do_not_delay_the_spans_of_a_job(collector):
    with (
        exporting(collector, bakery_catalog(), health_checks=["/healthz"]) as app,
        app.telemetry.span("bakery.bake"),
    ):
        with app.telemetry.span("bakery.knead"):
            pass
        app.flush()
        assert [span.name for span in collector.spans] == ["bakery.knead"]


@pytest.mark.parametrize(("status", "exported"), [("200", 0), ("404", 1), ("unknown", 1)])
def test_health_check_status_may_be_a_string(status, exported):
    with (
        exporting_spans(health_checks=["/up"]) as (telemetry, received),
        telemetry.span("bakery.serve"),
    ):
        get_current_span().set_attributes({"url.path": "/up", "http.status_code": status})
    assert len(received) == exported


@pytest.mark.parametrize(
    ("attributes", "exported"),
    [
        ({"http.url": "http://shop.test/up?full=1"}, 0),
        ({"http.url": "http://shop.test/orders/up"}, 1),
        ({"url.path": "/api/up", "http.route": "/up"}, 0),
        ({"url.path": "/api/up", "http.route": "/api/up"}, 1),
    ],
)
def test_health_check_is_recognized_by_its_url_or_route(attributes, exported):
    with (
        exporting_spans(health_checks=["/up"]) as (telemetry, received),
        telemetry.span("bakery.serve"),
    ):
        get_current_span().set_attributes(attributes)
    assert len(received) == exported


GRPC_CALLS = """
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from heliograph import otel

checks = ["/grpc.health.v1.Health/Check"]
otel.configure(auto_instrument=True, health_checks=checks, exit_timeout=60)
import grpc

def respond(request, context):
    if request:
        context.abort(grpc.StatusCode.NOT_FOUND, "unknown service")
    return b""

methods = dict.fromkeys(["Check", "List"], grpc.unary_unary_rpc_method_handler(respond))
workers = ThreadPoolExecutor(1)
service = grpc.method_handlers_generic_handler("grpc.health.v1.Health", methods)
server = grpc.server(workers, [service])
port = server.add_insecure_port("127.0.0.1:0")
server.start()
with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
    for method, request in ("Check", b""), ("Check", b"unknown"), ("List", b""):
        with suppress(grpc.RpcError):
            channel.unary_unary(f"/grpc.health.v1.Health/{method}")(request)
server.stop(None).wait()
workers.shutdown()
"""


@pytest.mark.thorough
def test_only_successful_calls_of_a_listed_grpc_method_are_omitted(collector):
    run_script(GRPC_CALLS, export_to=collector, OTEL_PYTHON_DISABLED_INSTRUMENTATIONS="grpc_client")

    calls = [(span.name, span.attributes["rpc.grpc.status_code"]) for span in collector.spans]
    assert calls == [("/grpc.health.v1.Health/Check", 5), ("/grpc.health.v1.Health/List", 0)]


@pytest.mark.parametrize("caused_by_check", [True, False])
def test_health_check_only_drops_the_requests_that_it_caused(caused_by_check):
    def serve(telemetry, parent_id):
        parent = SpanContext(1, parent_id, is_remote=True, trace_flags=TraceFlags(1))
        otel_context.attach(set_span_in_context(NonRecordingSpan(parent)))
        return telemetry.span("bakery.serve")

    def serve_order(telemetry, parent_id):
        with serve(telemetry, parent_id):
            get_current_span().set_attribute("url.path", "/orders")

    with exporting_spans(health_checks=["/up"]) as (telemetry, received), serve(telemetry, 2):
        check = get_current_span()
        check.set_attribute("url.path", "/up")
        parent_id = check.get_span_context().span_id if caused_by_check else 2
        contextvars.Context().run(serve_order, telemetry, parent_id)

    assert len(received) == (0 if caused_by_check else 2)


def test_quiet_root_span_is_only_exported_with_a_failure():
    sampling = TailSampling(quiet_spans=["bake bread"])
    with exporting_spans(tail_sampling=sampling) as (telemetry, received):
        bake(telemetry)
        bake(telemetry, fails=True)
    assert [span.name for span in received] == ["bakery.knead", "bake bread"]


def test_quiet_spans_rejects_a_string():
    with pytest.raises(TypeError, match="quiet_spans"):
        TailSampling(quiet_spans="bakery.bake")
