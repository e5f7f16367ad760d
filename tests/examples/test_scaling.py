# SPDX-License-Identifier: Apache-2.0
"""The two collector tiers of examples/scaling, run with a real collector.

Every remote address in the files is replaced with a loopback address.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, unquote, urlsplit

import pytest

import heliograph.otel
from heliograph import Telemetry
from heliograph.catalog import Catalog, load_text
from tests.support.collectors import FakeCollector, RotelProcess, require_rotel
from tests.support.ports import free_port
from tests.support.processes import EXAMPLES
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

SCALING = EXAMPLES / "scaling"
FILES = ("agent", "gateway", "gateway-clickhouse", "gateway-kafka")
CATALOG = """\
catalog: mill
version: 1.0.0
brief: A mill
fields:
  sack: {type: int, unit: "{sack}", brief: Number of the sack, cardinality: high}
spans:
  mill.grind: {brief: A sack is ground}
events:
  mill.sack: {brief: A sack is full, measurements: [sack]}
metrics:
  mill.ground: {brief: Sacks ground, instrument: counter, event: mill.grind.stop, unit: "{sack}"}
"""


def variables(*files: str) -> dict[str, str]:
    """Return the variables that the files set; later files take precedence."""
    lines = [
        line
        for file in files
        for line in (SCALING / f"{file}.env").read_text("utf-8").splitlines()
        if line and not line.startswith("#")
    ]
    return dict(line.split("=", 1) for line in lines)


def tier(directory: Path, settings: dict[str, str], **overrides: str) -> RotelProcess:
    """Return a collector process with these settings."""
    directory.mkdir()
    environment = settings | overrides
    for name in ("ROTEL_OTLP_HTTP_ENDPOINT", "ROTEL_OTLP_GRPC_ENDPOINT", "ROTEL_PID_FILE"):
        environment.pop(name, None)  # `RotelProcess` chooses these itself
    return RotelProcess(directory, environment)


@contextmanager
def two_tiers(
    directory: Path, collector: FakeCollector, **agents: str
) -> Iterator[tuple[RotelProcess, RotelProcess]]:
    """Run a second tier that exports to `collector`, and an agent in front of it."""
    local = {"ROTEL_OTLP_EXPORTER_ENDPOINT": collector.grpc, "ROTEL_BATCH_TIMEOUT": "50ms"}
    with tier(directory / "gateway", variables("gateway"), **local) as gateway:
        agents = {"ROTEL_OTLP_EXPORTER_ENDPOINT": gateway.endpoint("grpc"), **agents}
        with tier(directory / "agent", variables("agent"), **agents) as agent:
            yield gateway, agent


@contextmanager
def exporting(endpoint: str, **options: object) -> Iterator[Telemetry]:
    """Export to a collector, and flush when the block exits."""
    telemetry = Telemetry()
    catalog = Catalog([load_text(CATALOG, "mill.yaml")])
    arguments: dict[str, object] = {"service_name": "mill", "telemetry": telemetry, **options}
    with heliograph.otel.configure(endpoint, catalogs=catalog, **arguments) as bridge:
        yield telemetry
        assert bridge.flush(timeout=WAIT_TIMEOUT_S)


def grind_a_sack(telemetry: Telemetry) -> None:
    """Emit a span, a metric and a log record."""
    with telemetry.span("mill.grind"):
        telemetry.execute("mill.sack", {"sack": 17})


@pytest.mark.medium
@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
def test_all_signals_go_through_both_tiers(protocol: str, tmp_path: Path) -> None:
    with FakeCollector() as collector, two_tiers(tmp_path, collector) as (_, agent):
        with exporting(agent.endpoint(protocol), protocol=protocol) as telemetry:
            grind_a_sack(telemetry)
        grind, sack, ground = (
            collector.span("mill.grind"),
            collector.log("mill.sack"),
            collector.metric("mill.ground"),
        )

    assert (sack.trace_id, sack.span_id) == (grind.trace_id, grind.span_id)
    assert sack.attributes == {"mill.sack": 17}
    assert ground.unit == "{sack}"
    for record in (grind, sack, ground):
        assert record.source.service == "mill"
        assert record.source.resource["host.name"] == "machine-1"
        assert record.source.resource["deployment.environment.name"] == "production"


@pytest.mark.medium
def test_restart_of_the_second_tier_loses_no_data(tmp_path: Path) -> None:
    fast_retries = {
        "ROTEL_OTLP_EXPORTER_RETRY_INITIAL_BACKOFF": "100ms",
        "ROTEL_OTLP_EXPORTER_RETRY_MAX_BACKOFF": "500ms",
    }
    with (
        FakeCollector() as collector,
        two_tiers(tmp_path, collector, **fast_retries) as (gateway, agent),
    ):
        with exporting(agent.endpoint("grpc"), protocol="grpc") as telemetry:
            telemetry.execute("mill.sack", {"sack": 1})
        collector.log("mill.sack")
        gateway.kill()
        with exporting(agent.endpoint("grpc"), protocol="grpc") as telemetry:
            telemetry.execute("mill.sack", {"sack": 2})
        gateway.start()
        collector.wait_until(lambda: len(collector.logs) == 2)

        assert [log.attributes["mill.sack"] for log in collector.logs] == [1, 2]


def test_sampling_drops_spans_but_keeps_metrics_exact(tmp_path: Path) -> None:
    from opentelemetry.sdk.trace.sampling import TraceIdRatioBased

    with FakeCollector() as collector:
        with exporting(collector.http, sampler=TraceIdRatioBased(0.1)) as telemetry:
            for _ in range(1_000):
                with telemetry.span("mill.grind"):
                    pass
        (point,) = collector.metric("mill.ground").points

    assert getattr(point, "value", None) == 1_000
    assert 40 <= len(collector.spans) <= 200


@pytest.mark.medium
def test_clickhouse_export_inserts_into_its_tables(tmp_path: Path) -> None:
    with (
        fake_clickhouse() as (query_log, address),
        tier(
            tmp_path / "gateway",
            variables("gateway", "gateway-clickhouse"),
            ROTEL_CLICKHOUSE_EXPORTER_ENDPOINT=f"http://{address}",
            ROTEL_BATCH_TIMEOUT="50ms",
        ) as gateway,
    ):
        with exporting(gateway.endpoint("grpc"), protocol="grpc") as telemetry:
            grind_a_sack(telemetry)
        expected = {"otel_traces", "otel_logs", "otel_metrics_sum"}
        with query_log.changed:
            assert query_log.changed.wait_for(
                lambda: expected <= query_log.tables(), WAIT_TIMEOUT_S
            ), query_log.queries


class QueryLog:
    """The queries that the fake ClickHouse server received."""

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.queries: list[str] = []

    def tables(self) -> set[str]:
        matches = (re.match(r"INSERT INTO (?:otel\.)?`?(\w+)", query) for query in self.queries)
        return {match[1] for match in matches if match}


@contextmanager
def fake_clickhouse() -> Iterator[tuple[QueryLog, str]]:
    """Run a fake ClickHouse server that accepts every insert."""
    query_log = QueryLog()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            query = parse_qs(urlsplit(self.path).query).get("query", [""])[0]
            while size := int(self.rfile.readline() or b"0", 16):  # the body is chunked
                self.rfile.read(size + 2)
            self.rfile.readline()
            self.send_response(200)
            self.send_header("content-length", "0")
            self.end_headers()
            with query_log.changed:
                query_log.queries.append(unquote(query))
                query_log.changed.notify_all()

        def log_message(self, *args: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield query_log, f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.medium
def test_kafka_export_waits_for_a_broker(tmp_path: Path) -> None:
    settings = variables("gateway", "gateway-kafka")
    unreachable = {"ROTEL_KAFKA_EXPORTER_BROKERS": f"127.0.0.1:{free_port()}"}
    with tier(tmp_path / "gateway", settings, **unreachable) as gateway:
        with exporting(gateway.endpoint("grpc"), protocol="grpc") as telemetry:
            telemetry.execute("mill.sack", {"sack": 17})
        topics = {"topic: otlp_traces", "topic: otlp_metrics", "topic: otlp_logs"}

        def read_log() -> str:
            return gateway.log.read_text("utf-8")

        wait_until(lambda: all(topic in read_log() for topic in topics), describe=read_log)


@pytest.mark.parametrize("file", FILES)
def test_collector_accepts_every_variable(file: str, tmp_path: Path) -> None:
    supported = set(re.findall(r"\[env: (ROTEL_\w+)=", require_rotel()))
    settings = variables(file)

    assert set(settings) <= supported
    with ExitStack() as stack:
        # The collector validates every variable before it starts.
        base_files = [] if file in {"agent", "gateway"} else ["gateway"]
        stack.enter_context(tier(tmp_path / "tier", variables(*base_files, file)))


def test_collector_rejects_an_invalid_value(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match=r"exited with code .*invalid value 'soon'"):
        tier(tmp_path / "tier", variables("gateway"), ROTEL_BATCH_TIMEOUT="soon")
