# SPDX-License-Identifier: Apache-2.0
"""Every example runs and produces the result that it describes."""

from __future__ import annotations

import ast
import json
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from heliograph.catalog import load
from tests.support.collectors import FakeCollector, Rotel
from tests.support.http_client import http_get, http_request
from tests.support.ports import free_port, is_listening
from tests.support.processes import (
    EXAMPLES,
    background_process,
    read_line,
    run_process,
    run_python,
)
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

MODBUS_SPANS = ("modboss.read", "modboss.read_callback", "modboss.write", "modboss.write_callback")


@pytest.mark.medium
def test_every_example_program_has_a_test() -> None:
    programs = {path.relative_to(EXAMPLES) for path in EXAMPLES.rglob("*.py")}
    tests = Path(__file__).parents[1]
    test_files = [*tests.rglob("test_*.py"), *tests.rglob("*_recipe.py")]
    text = "".join(path.read_text("utf-8") for path in test_files)
    modules = {
        Path("shop") / name for name in ("__init__.py", "counter.py", "events.py", "watch.py")
    }
    modules.add(Path("engines/telemetry.py"))
    # No test environment has these engines. docs/reference/tested-with.md records their last run.
    run_manually = {Path("engines/on_ray.py"), Path("engines/on_spark.py")}

    assert [path for path in programs - modules - run_manually if path.name not in text] == []


def test_index_links_every_example() -> None:
    index = (EXAMPLES / "README.md").read_text("utf-8")
    linked = re.findall(r"\]\(([^)]+)\)", index)

    assert [link for link in linked if not (EXAMPLES / link).exists()] == []
    directories = {path.name for path in EXAMPLES.iterdir() if path.is_dir()} - {"__pycache__"}
    assert directories <= {link.partition("/")[0] for link in linked}
    top_level = {path.name for path in EXAMPLES.glob("*.py")}
    assert top_level <= set(linked)


class TestOwnLibrary:
    DIRECTORY = EXAMPLES / "own_library"

    def test_example_stays_within_its_line_budget(self) -> None:
        catalog = (self.DIRECTORY / "squeeze.yaml").read_text("utf-8").splitlines()
        source = (self.DIRECTORY / "squeeze.py").read_text("utf-8")
        tree = ast.parse(source)
        docstring_lines = {
            number
            for node in ast.walk(tree)
            if isinstance(node, ast.Module | ast.FunctionDef) and ast.get_docstring(node)
            for number in range(node.body[0].lineno, (node.body[0].end_lineno or 0) + 1)
        }
        python = [
            line
            for number, line in enumerate(source.splitlines(), 1)
            if line.strip() and not line.startswith("#") and number not in docstring_lines
        ]

        assert len([line for line in catalog if line.strip()]) <= 20
        assert len(python) <= 10

    @pytest.mark.thorough
    def test_catalog_matches_the_source(self) -> None:
        checking = ["catalog", "check", "squeeze.yaml", "--strict"]
        scanning = ["catalog", "scan", "squeeze.py", "--catalog", "squeeze.yaml", "--strict"]

        assert "no problems found" in run_python("-m", "heliograph", *checking, cwd=self.DIRECTORY)
        assert "no problems found" in run_python("-m", "heliograph", *scanning, cwd=self.DIRECTORY)

    @pytest.mark.thorough
    def test_example_events_are_printed_and_exported(self) -> None:
        with FakeCollector() as collector:
            endpoint = {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.http}
            lines = run_python("use_squeeze.py", cwd=self.DIRECTORY, **endpoint).splitlines()

        assert [re.findall(r"squeeze\.\S+", line)[0] for line in lines] == [
            *("squeeze.compress.start", "squeeze.compress.stop") * 2,
            "squeeze.in_vain",
        ]
        assert "document=key.bin" in lines[-1]
        letter, key = collector.spans
        assert letter.name == key.name == "squeeze.compress"
        assert letter.attributes["squeeze.document"] == "letter.txt"
        assert letter.attributes["squeeze.read"] == 1900
        assert [log.event_name for log in collector.logs if log.source.scope.name == "squeeze"] == [
            "squeeze.in_vain"
        ]
        assert {"squeeze.duration", "squeeze.output"} <= {
            metric.name for metric in collector.metrics
        }


class TestHandlers:
    @pytest.mark.thorough
    def test_handlers_are_attached_from_the_file(self, tmp_path: Path) -> None:
        directory = shutil.copytree(EXAMPLES / "handlers", tmp_path / "handlers")
        completed = run_process(sys.executable, directory / "read_boiler.py", cwd=tmp_path)
        assert completed.returncode == 0, completed.stderr
        failure, read = completed.stdout.splitlines()
        lines = (tmp_path / "journal.jsonl").read_text("utf-8").splitlines()
        logged = [line.split()[:2] for line in completed.stderr.splitlines()]

        assert re.fullmatch(r"attempt 1 failed after [\d.]+ ms: Error\('device_busy'\)", failure)
        assert read == "{'flow_temp': 55.5, 'pressure': 1.53}"
        journal = [json.loads(line)["event"] for line in lines]
        assert journal == ["modboss.read.start", "modboss.read.stop"]
        assert ["INFO", "modboss.link.connected"] in logged

    def test_program_does_not_import_the_handlers(self) -> None:
        source = (EXAMPLES / "handlers" / "read_boiler.py").read_text("utf-8")

        assert "handlers.yaml" in source
        assert "watch" not in source.partition('"""')[2].partition('"""')[2]


class TestDeviceToPrometheus:
    @pytest.fixture
    def directory(self, tmp_path: Path) -> Path:
        """Copy the example and the alert rules that it refers to."""
        shutil.copytree(
            EXAMPLES / "observability" / "alerts", tmp_path / "observability" / "alerts"
        )
        return shutil.copytree(EXAMPLES / "device_to_prometheus", tmp_path / "device_to_prometheus")

    @pytest.fixture
    def health(self, directory: Path, collector: FakeCollector) -> Iterator[str]:
        """Run the example's device and gateway, and yield the gateway's health address."""
        file = directory / "gateway.yaml"
        text = file.read_text("utf-8")
        (command,) = re.findall(r"#     heliograph (modbus serve .*)", text)
        health_port = free_port()
        health = f"127.0.0.1:{health_port}"
        serve = [sys.executable, "-m", "heliograph", *shlex.split(command)]
        with background_process(*serve[:-1], "0", cwd=directory) as device:
            first_line = read_line(device)
            address = re.search(r"127\.0\.0\.1:\d+", first_line)
            assert address, first_line
            for before, after in (
                ("tcp://127.0.0.1:1502", f"tcp://{address[0]}"),
                ("health: 127.0.0.1:8080", f"health: {health}"),
                ("http://127.0.0.1:4318", collector.http),
                ("metric_interval: 10", "metric_interval: 0.2"),
                ("every: 1,", "every: 0.2,"),
            ):
                assert before in text
                text = text.replace(before, after)
            file.write_text(text, "utf-8")
            gateway = [sys.executable, "-m", "heliograph", "gateway", "gateway.yaml"]
            with background_process(*gateway, cwd=directory) as process:
                wait_until(lambda: is_listening(health_port), process=process)
                yield health

    @pytest.mark.slow
    def test_collector_receives_metrics_and_logs(
        self, health: str, collector: FakeCollector
    ) -> None:
        collector.wait_until(
            lambda: any(metric.name == "gateway.device.value" for metric in collector.metrics)
        )
        collector.wait_until(
            lambda: any(log.event_name == "gateway.device.taken" for log in collector.logs)
        )

    @pytest.mark.slow
    def test_prometheus_scrapes_the_values(
        self, health: str, directory: Path, foreign_tool: Callable[[str, str], Path]
    ) -> None:
        expected = (
            r'gateway_device_value\{gateway_device_name="boiler",'
            r'gateway_device_mapping="pressure",gateway_device_unit="bar"\} 1\.5'
        )
        wait_until(lambda: re.search(expected, http_get(f"http://{health}/metrics")))

        config = directory / "prometheus.yaml"
        text = config.read_text("utf-8").replace("127.0.0.1:8080", health)
        config.write_text(text.replace("scrape_interval: 15s", "scrape_interval: 200ms"), "utf-8")
        port = free_port()
        prometheus: list[str | Path] = [
            foreign_tool("prometheus", "prometheus"),
            f"--config.file={config}",
            f"--storage.tsdb.path={directory / 'data'}",
            f"--web.listen-address=127.0.0.1:{port}",
            "--log.level=error",
        ]
        api = f"http://127.0.0.1:{port}/api/v1"
        with background_process(*prometheus, cwd=directory):
            wait_until(lambda: is_listening(port))
            series = wait_until(lambda: query_prometheus(f"{api}/query?query=gateway_device_value"))
            rules = json.loads(http_get(f"{api}/rules"))["data"]["groups"]

        values = {item["metric"]["gateway_device_mapping"]: item["value"][1] for item in series}
        assert values["pressure"] == "1.5"
        assert 50 <= float(values["flow_temp"]) <= 70
        assert {item["metric"]["instance"] for item in series} == {health}
        # The modboss rules would fire during a device's silent hours.
        assert {Path(group["file"]).stem for group in rules} == {"gateway", "heliograph"}


def query_prometheus(url: str) -> list[Any]:
    """Return the result of a query, which is empty while Prometheus is starting."""
    response = http_request(url)
    if response.status == 503:
        return []
    return json.loads(response.body)["data"]["result"]


@pytest.mark.slow
def test_fleet_gateway_file_is_valid() -> None:
    checked = run_python("-m", "heliograph", "gateway", "gateway/gateway.yaml", "--check")

    assert checked.endswith("2 devices with 6 mappings; no errors\n")


@pytest.mark.slow
def test_erlang_example_works_with_its_python_stand_in() -> None:
    directory = EXAMPLES / "cluster"
    serve = [sys.executable, "beside_erlang.py", "--serve", "127.0.0.1:0"]
    with background_process(*serve, cwd=directory) as peer:
        address = read_line(peer).split()[-1]
        printed = run_python("beside_erlang.py", "n1@127.0.0.1", address, cwd=directory)
        assert peer.wait(WAIT_TIMEOUT_S) == 0

    assert printed.splitlines() == [
        "members: n1@127.0.0.1 py1@127.0.0.1",
        "21 doubled: 42",
        "doubler exited: normal",
    ]


@pytest.mark.slow
def test_job_queue_loses_no_job_when_workers_die_or_leave() -> None:
    directory = EXAMPLES / "jobs"  # trial.py runs jobs.py
    printed = run_python(
        "-m", "pytest", "-q", "-p", "no:cacheprovider", "test_jobs.py", cwd=directory
    )

    assert "2 passed" in printed


@pytest.mark.slow
def test_two_nodes_produce_one_trace() -> None:
    directory = EXAMPLES / "tracing"
    with FakeCollector() as collector:
        printed = run_python(
            "two_nodes.py", cwd=directory, OTEL_EXPORTER_OTLP_ENDPOINT=collector.http
        )

    assert printed == "packed: a parcel of tea\n"
    spans = {span.span_id: span for span in collector.spans}
    tree = []
    (span,) = [span for span in spans.values() if span.name == "orders.pack"]
    while True:
        tree.append((span.name, span.source.service))
        if span.parent_id is None:
            break
        span = spans[span.parent_id]
    source = (directory / "two_nodes.py").read_text("utf-8")
    shown = re.findall(r"(?m)^[ └─]+([a-z.]+) {3,}(\w+)$", source)
    assert tree[::-1] == shown
    assert len(spans) == len({span.span_id for span in collector.spans}) == 5
    assert len({span.trace_id for span in spans.values()}) == 1


class TestToolkit:
    DIRECTORY = EXAMPLES / "toolkit"
    SPANS = frozenset({*MODBUS_SPANS, "partisan.rpc.call", "partisan.rpc.serve"})
    METRICS = frozenset(
        {"modboss.read.duration", "modboss.write.duration", "partisan.rpc.call.duration"}
    )

    @pytest.mark.medium
    def test_signals_of_both_catalogs_reach_a_collector(self, tmp_path: Path) -> None:
        with FakeCollector() as collector, Rotel(collector.http, "http", tmp_path) as rotel:
            endpoint = rotel.endpoint("http/protobuf")
            printed = run_python(
                *("remote_boiler.py", "traces", "metrics", "logs"),
                cwd=self.DIRECTORY,
                OTEL_EXPORTER_OTLP_ENDPOINT=endpoint,
            )
            collector.wait_until(lambda: len(collector.spans) >= len(self.SPANS))
            collector.wait_until(
                lambda: {metric.name for metric in collector.metrics} >= self.METRICS
            )

        assert sorted(span.name for span in collector.spans) == sorted(self.SPANS)
        assert len({span.trace_id for span in collector.spans}) == 1
        assert "new setpoint: 65.5" in printed
        for attached_in_code in ("modboss.read.stop took", "partisan.rpc.call.stop took"):
            assert attached_in_code in printed
        for attached_from_file in ("INFO modboss.write.stop", "INFO partisan.membership.peer.up"):
            assert attached_from_file in printed


class TestStrictTests:
    @pytest.fixture
    def directory(self, tmp_path: Path) -> Path:
        return shutil.copytree(EXAMPLES / "strict_tests", tmp_path / "project")

    def run_pytest(self, directory: Path) -> subprocess.CompletedProcess[str]:
        return run_process(sys.executable, "-m", "pytest", cwd=directory)

    @pytest.mark.slow
    def test_example_passes_with_full_event_coverage(self, directory: Path) -> None:
        completed = self.run_pytest(directory)

        assert completed.returncode == 0, completed.stdout
        assert re.search(r"greeting +4 +4 +100%", completed.stdout)

    @pytest.mark.slow
    @pytest.mark.parametrize(
        ("before", "after", "message"),
        [
            ('{"count": len', '{"cuont": len', "measurements.cuont: undeclared"),
            ('execute("greeting.said"', 'execute("greeting.sad"', "greeting.sad, emitted at"),
        ],
        ids=["key", "name"],
    )
    def test_misspelled_event_or_key_fails_a_test(
        self, directory: Path, before: str, after: str, message: str
    ) -> None:
        source = directory / "greeting.py"
        text = source.read_text("utf-8")
        assert before in text
        source.write_text(text.replace(before, after), "utf-8")

        completed = self.run_pytest(directory)

        assert completed.returncode == 1
        assert message in completed.stdout

    @pytest.mark.slow
    def test_event_that_no_test_emits_fails_the_run(self, directory: Path) -> None:
        tests = directory / "test_greeting.py"
        text = tests.read_text("utf-8")
        tests.write_text(text.partition("def test_empty_room")[0], "utf-8")

        completed = self.run_pytest(directory)

        assert completed.returncode == 1
        assert "no test emitted" in completed.stdout


@pytest.mark.medium
def test_first_event_example_prints_the_duration() -> None:
    printed = run_python("first_event.py")

    assert re.fullmatch(r"shop\.checkout\.stop took \d+\.\d ms for order A-17\n", printed)


@pytest.fixture(scope="module")
def tour() -> str:
    return run_python("core_tour.py")


class TestShop:
    @pytest.mark.thorough
    def test_tour_passes_its_checks(self, tour: str) -> None:
        assert re.search(r"^All \d+ checks passed$", tour, re.MULTILINE)

    @pytest.mark.thorough
    def test_tour_prints_no_escape_codes_to_a_pipe(self, tour: str) -> None:
        assert "\x1b" not in tour

    @pytest.mark.medium
    def test_tour_counts_every_shop_event(self, tour: str) -> None:
        catalog = load(EXAMPLES / "shop" / "shop.yaml")
        summary = tour.partition("What happened")[2]
        entries = {spec.span or name for name, spec in catalog.events.items() if not spec.alias_of}

        assert all(
            re.search(rf"^ {re.escape(name)} +\d+ ", summary, re.MULTILINE) for name in entries
        )

    @pytest.mark.thorough
    def test_export_reaches_a_collector(self) -> None:
        with FakeCollector() as collector:
            printed = run_python("otel_export.py", collector.http)

        checkouts = {span.span_id: span for span in collector.spans if span.name == "shop.checkout"}
        payments = [span for span in collector.spans if span.name == "shop.payment"]
        refused = [log for log in collector.logs if log.event_name == "shop.order.refused"]
        assert printed.startswith("ok traces=")
        assert [span.attributes["shop.till"] for span in checkouts.values()] == ["front"] * 3
        assert len(payments) == 2
        assert {span.parent_id for span in payments} < set(checkouts)
        assert {"shop.orders", "shop.checkout.duration", "heliograph.otel.queue.size"} <= {
            metric.name for metric in collector.metrics
        }
        assert len(refused) == 2
        assert "Ada" not in repr((collector.spans, collector.logs)), "the customer is sensitive"


@pytest.mark.slow
def test_modbus_example_exports_a_span_per_attempt() -> None:
    with FakeCollector() as collector:
        printed = run_python("modbus_export.py", collector.http)

    by_name = {
        name: [span for span in collector.spans if span.name == name] for name in MODBUS_SPANS
    }
    reading = min(by_name["modboss.read"], key=lambda span: span.start)
    attempts = sorted(
        (span for span in by_name["modboss.read_callback"] if span.parent_id == reading.span_id),
        key=lambda span: span.start,
    )
    assert printed.startswith("55.5 Cel at 1.53 bar, setpoint 65.0\nok traces=")
    assert {span.kind for span in collector.spans} == {"client"}
    assert [span.attributes.get("error.type") for span in attempts] == ["device_busy", None]
    assert [span.attributes["modboss.attempt.number"] for span in attempts] == [1, 2]
    assert attempts[0].attributes["modbus.exception.code"] == 6
    assert reading.attributes["modbus.unit.id"] == 1
    assert (reading.attributes["server.address"], reading.status) == ("127.0.0.1", "unset")
    assert len(by_name["modboss.write_callback"]) == 2
    metrics = {metric.name for metric in collector.metrics}
    assert {"modbus.client.operation.duration", "modbus.client.retries"} <= metrics
