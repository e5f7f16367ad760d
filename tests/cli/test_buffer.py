# SPDX-License-Identifier: Apache-2.0
"""`heliograph buffer`, with orphaned stores and with one that is in use."""

from __future__ import annotations

import csv
import io
import json
import os
import re
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from google.protobuf import json_format
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceResponse

from heliograph import Telemetry
from heliograph._cli import ExitCode
from heliograph.apps import _buffer_export as buffer_export
from heliograph.apps._buffer_export import COLUMNS, rows
from heliograph.otel import Bridge
from heliograph.store import DiskBuffer
from heliograph.store._inspection import inspect_buffer
from tests.support.cli import RunCli
from tests.support.collectors import FakeCollector, Rotel
from tests.support.exporting import configure_app, exporting, unreachable_endpoint
from tests.support.plant import (
    PLANT_YAML,
    SIGNALS,
    accepted_numbers,
    emit_numbered,
)
from tests.support.ports import free_port
from tests.support.processes import run_process
from tests.support.scripted_collector import (
    REQUEST_TYPES,
    Response,
    ScriptedCollector,
    serve_otlp_http,
)
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until


def start_exporter(workdir: Path, port: int, **settings: Any) -> tuple[Bridge, Telemetry]:
    disk_buffer = DiskBuffer(workdir / "spool", journal=workdir / "memory", batch=0.05, **settings)
    app = configure_app(f"http://localhost:{port}", PLANT_YAML, disk_buffer=disk_buffer)
    return app.bridge, app.telemetry


@pytest.fixture
def orphaned_store(workdir: Path) -> None:
    """Leave three readings, log events and spans in the store of an exited process."""
    bridge, telemetry = start_exporter(workdir, free_port())
    emit_numbered(telemetry, 1, 2, 3)
    bridge.shutdown(WAIT_TIMEOUT_S)


@pytest.mark.usefixtures("orphaned_store")
def test_show_lists_data_of_an_exited_process(run_cli: RunCli) -> None:
    result = run_cli("buffer", "spool", "--journal", "memory")

    rows = [line.split("\t") for line in result.stdout.splitlines()]
    assert sorted(row[1:3] + row[5:] for row in rows) == [
        [signal, "3", "left by a process"] for signal in sorted(SIGNALS)
    ]
    assert "heliograph buffer send spool" in result.stderr


@pytest.mark.medium
def test_show_lists_data_of_a_running_process(run_cli: RunCli, workdir: Path) -> None:
    port = free_port()
    bridge, telemetry = start_exporter(workdir, port)
    with bridge:
        emit_numbered(telemetry, 1)
        bridge.flush(WAIT_TIMEOUT_S)
        result = run_cli("buffer", "show", "spool", "--journal", "memory", "--json")
        (store,) = json.loads(result.stdout)["stores"]
        assert store["living"]
        assert store["waiting"]["metrics"]["state"] == "waiting for the collector"
        assert store["waiting"]["metrics"]["items"] == 1

        with serve_otlp_http(port):
            assert bridge.flush(WAIT_TIMEOUT_S)
            assert (
                run_cli("buffer", "spool", "--journal", "memory").stderr == "the buffer is empty\n"
            )


@pytest.mark.medium
@pytest.mark.usefixtures("orphaned_store")
def test_send_rejects_an_invalid_environment_variable(
    run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "no-value")

    result = run_cli("buffer", "send", "spool", unreachable_endpoint(), "--journal", "memory")

    assert result.exit_code == ExitCode.USAGE
    assert "OTEL_EXPORTER_OTLP_HEADERS" in result.stderr


@pytest.mark.thorough
def test_send_skips_stores_in_use(workdir: Path) -> None:
    bridge, telemetry = start_exporter(workdir, free_port())
    with bridge, serve_otlp_http() as receiver:
        emit_numbered(telemetry, 1)
        bridge.flush(WAIT_TIMEOUT_S)
        url = receiver.endpoint()
        arguments = ["buffer", "send", "spool", url, "--journal", "memory"]
        result = run_process(sys.executable, "-m", "heliograph", *arguments, cwd=workdir)
    assert result.stdout == "0 items sent, 0 left\n"
    assert "a running process also uses this directory" in result.stderr
    assert sorted(path.name for path in (workdir / "spool").iterdir()) == ["1"]


@pytest.mark.medium
def test_show_estimates_the_drain_time(
    run_cli: RunCli, workdir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def pending_readings() -> int:
        (store,) = inspect_buffer("spool", "memory")
        return store.waiting["metrics"].items

    def wait_for_a_delivery(_seconds: float) -> None:
        before = pending_readings()
        wait_until(lambda: pending_readings() < before)

    # On a busy machine, the exporter may deliver nothing within a fixed interval.
    monkeypatch.setattr("heliograph._cli.buffer.time", SimpleNamespace(sleep=wait_for_a_delivery))
    monkeypatch.setattr("heliograph._cli.buffer._SAMPLE_INTERVAL_S", 0.5)
    port = free_port()
    bridge, telemetry = start_exporter(workdir, port, rate=10)
    with bridge:
        for number in range(60):
            emit_numbered(telemetry, number)
            bridge.flush(WAIT_TIMEOUT_S)
        with serve_otlp_http(port) as receiver:
            receiver.wait_until(lambda: len(accepted_numbers(receiver, "metrics")) > 1)
            result = run_cli("buffer", "spool", "--journal", "memory")

    (line,) = [row for row in result.stdout.splitlines() if "metrics" in row]
    assert re.search(r"empty in [\d.]+ m?s, at \d+ items/s$", line)


@pytest.mark.medium
@pytest.mark.usefixtures("orphaned_store")
def test_export_writes_csv(run_cli: RunCli) -> None:
    tables: dict[str, list[dict[str, str]]] = {}
    for signal in SIGNALS:
        result = run_cli("buffer", "export", "spool", "--journal", "memory", "--signal", signal)
        tables[signal] = list(csv.DictReader(io.StringIO(result.stdout)))

    assert sorted((row["value"], row["plant.tank"]) for row in tables["metrics"]) == [
        ("0.1", "tank 1"),
        ("0.2", "tank 0"),
        ("0.3", "tank 1"),
    ]
    first = min(tables["metrics"], key=lambda row: row["time"])
    assert (first["time"], first["metric"]) == ("2025-12-17T19:33:20.000000001Z", "plant.level")
    assert [(row["event"], row["severity"]) for row in tables["logs"]] == [
        ("plant.alarm", "INFO")
    ] * 3
    assert [(row["span"], row["status"]) for row in tables["traces"]] == [
        ("plant.fill", "unset")
    ] * 3


@pytest.mark.medium
@pytest.mark.usefixtures("orphaned_store")
def test_export_writes_otlp_json(run_cli: RunCli) -> None:
    result = run_cli(
        "buffer", "export", "spool", "--journal", "memory", "--signal", "traces", "--json"
    )

    (line,) = result.stdout.splitlines()
    spans = [
        span
        for resource in json.loads(line)["resourceSpans"]
        for scope in resource["scopeSpans"]
        for span in scope["spans"]
    ]
    assert all(len(bytes.fromhex(span["traceId"])) == 16 for span in spans)
    assert all(len(bytes.fromhex(span["spanId"])) == 8 for span in spans)
    for span in spans:
        del span["traceId"], span["spanId"]
    request: Any = json_format.ParseDict(
        {"resourceSpans": [{"scopeSpans": [{"spans": spans}]}]}, REQUEST_TYPES["traces"]()
    )
    assert len(request.resource_spans[0].scope_spans[0].spans) == 3


@pytest.mark.medium
@pytest.mark.usefixtures("orphaned_store")
def test_send_delivers_data_of_an_exited_process(run_cli: RunCli) -> None:
    refused = run_cli("buffer", "send", "spool", unreachable_endpoint(), "--journal", "memory")
    assert refused.exit_code == ExitCode.UNREACHABLE
    assert refused.stdout == "0 items sent, 9 left\n"
    assert "connection refused" in refused.stderr

    with serve_otlp_http() as receiver:
        url = receiver.endpoint()
        arguments = ["spool", url, "--journal", "memory", "--header", "x-token=abc", "--json"]
        result = run_cli("buffer", "send", *arguments)

    assert result.exit_code == 0
    document = json.loads(result.stdout)
    assert document["sent"] == dict.fromkeys(SIGNALS, 3)
    assert document["left"] == dict.fromkeys(SIGNALS, 0)
    for signal in SIGNALS:
        assert sorted(accepted_numbers(receiver, signal)) == [1, 2, 3]
    assert {request.headers["x-token"] for request in receiver.received} == {"abc"}


@pytest.mark.medium
@pytest.mark.usefixtures("orphaned_store")
@pytest.mark.parametrize(
    "responses",
    [[Response(), Response(503), Response(503)], [Response(429, headers={"Retry-After": "3"})] * 3],
    ids=["503", "Retry-After"],
)
def test_send_retries_while_the_collector_throttles(
    responses: list[Response], run_cli: RunCli
) -> None:
    receiver = ScriptedCollector()
    receiver.enqueue(*responses)
    with serve_otlp_http(receiver=receiver):
        url = receiver.endpoint()
        result = run_cli("buffer", "send", "spool", url, "--journal", "memory")
    assert (result.exit_code, result.stdout) == (0, "9 items sent, 0 left\n")
    # On a busy machine, the store has a signal's items in two batches, which are two requests.
    assert [request.response for request in receiver.received[: len(responses)]] == responses
    for signal in SIGNALS:
        assert sorted(accepted_numbers(receiver, signal)) == [1, 2, 3]


@pytest.mark.medium
@pytest.mark.usefixtures("orphaned_store")
def test_send_ignores_the_export_settings_of_a_service(
    run_cli: RunCli, workdir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HELIOGRAPH_MULTIPROCESS_DIR", str(workdir / "workers"))
    with exporting("none", PLANT_YAML) as app:
        emit_numbered(app.telemetry, 1)
    monkeypatch.setenv("HELIOGRAPH_AUTO_INSTRUMENT", "true")
    # The former variable names are ignored too, even if their values conflict.
    monkeypatch.setenv("HELIOGRAPH_EVERYTHING", "TRUE")
    monkeypatch.setenv("HELIOGRAPH_WORKERS", str(workdir / "workers"))
    monkeypatch.setenv("HELIOGRAPH_DISK_BUFFER", str(workdir / "new"))
    monkeypatch.setenv("HELIOGRAPH_KEEP", str(workdir / "old"))
    with serve_otlp_http() as receiver:
        url = receiver.endpoint()
        result = run_cli("buffer", "send", "spool", url, "--journal", "memory")
    assert (result.stdout, result.stderr) == ("9 items sent, 0 left\n", "")


@pytest.mark.medium
@pytest.mark.usefixtures("orphaned_store")
def test_send_keeps_the_data_if_authentication_fails(run_cli: RunCli) -> None:
    receiver = ScriptedCollector()
    receiver.enqueue(*[Response(401)] * 9)
    with serve_otlp_http(receiver=receiver):
        url = receiver.endpoint()
        result = run_cli("buffer", "send", "spool", url, "--journal", "memory")
    assert result.stdout == "0 items sent, 9 left\n"
    assert "HTTP status 401" in result.stderr


def test_invalid_arguments_and_settings_are_reported(
    run_cli: RunCli, workdir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "does not exist" in run_cli("buffer", "nowhere").stderr
    (workdir / "spool").mkdir()
    result = run_cli("buffer", "send", "spool", "--header", "abc")
    assert "expected NAME=VALUE" in result.stderr
    result = run_cli("buffer", "send", "spool", "localhost:4318")
    assert result.exit_code == 2
    assert "use a URL such as http://collector:4318" in result.stderr
    monkeypatch.setenv("OTEL_SDK_DISABLED", "true")
    result = run_cli("buffer", "send", "spool", "none")
    assert "OTEL_SDK_DISABLED is true, so nothing is sent; unset it" in result.stderr


def segment_file(workdir: Path, signal: str) -> Path:
    return max((workdir / "spool").glob(f"*/{signal}-*.otlp"), key=lambda path: path.stat().st_size)


@pytest.mark.medium
@pytest.mark.usefixtures("orphaned_store")
@pytest.mark.parametrize("options", [[], ["--json"]], ids=["text", "json"])
@pytest.mark.parametrize("command", ["show", "export", "send"])
def test_file_of_a_later_release_is_an_error(
    run_cli: RunCli, workdir: Path, command: str, options: list[str]
) -> None:
    with segment_file(workdir, "metrics").open("r+b") as file:
        file.seek(len(b"heliostr"))
        file.write((99).to_bytes(4, "little"))

    with serve_otlp_http() as receiver:
        endpoint = [receiver.endpoint()] if command == "send" else []
        result = run_cli("buffer", command, "spool", *endpoint, "--journal", "memory", *options)

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "can't be read: its version is 99" in result.stderr


@pytest.mark.thorough
@pytest.mark.usefixtures("orphaned_store")
@pytest.mark.parametrize(
    ("command", "pattern"),
    [
        *((command, "*/*.otlp") for command in ("show", "export", "send")),
        *((command, "[0-9]") for command in ("show", "export", "send")),
        ("send", "*/*lock*"),
    ],
)
def test_missing_permission_is_an_error(workdir: Path, command: str, pattern: str) -> None:
    modes = {path: path.stat().st_mode for path in (workdir / "spool").glob(pattern)}
    assert modes
    # Root ignores file permissions unless it loses these capabilities.
    drop_capabilities = ["setpriv", "--bounding-set", "-dac_override,-dac_read_search"]
    heliograph = [*(drop_capabilities if os.geteuid() == 0 else ()), sys.executable, "-mheliograph"]
    for path in modes:
        path.chmod(0)

    with serve_otlp_http() as receiver:
        endpoint = [receiver.endpoint()] if command == "send" else []
        result = run_process(
            *heliograph, "buffer", command, "spool", *endpoint, "--journal", "memory", cwd=workdir
        )

    for path, mode in modes.items():
        if path.exists():
            path.chmod(mode)
    assert result.returncode == ExitCode.UNREACHABLE, result.stderr
    assert "empty" not in result.stderr


@pytest.mark.medium
@pytest.mark.usefixtures("orphaned_store")
def test_export_reports_corrupt_records(run_cli: RunCli, workdir: Path) -> None:
    path = segment_file(workdir, "traces")
    content = path.read_bytes()
    path.write_bytes(content[:-10] + b"x" * 10)

    result = run_cli("buffer", "export", "spool", "--journal", "memory", "--signal", "traces")

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "corrupt" in result.stderr


@pytest.mark.thorough
@pytest.mark.usefixtures("orphaned_store")
def test_send_delivers_the_other_files_if_one_is_truncated(run_cli: RunCli, workdir: Path) -> None:
    os.truncate(segment_file(workdir, "logs"), 12)

    with FakeCollector() as backend, Rotel(backend.endpoint(), "http", workdir) as rotel:
        result = run_cli(
            "buffer", "send", "spool", rotel.endpoint(), "--journal", "memory", "--json"
        )
        backend.wait_until(lambda: len(backend.spans) == 3)

    assert json.loads(result.stdout)["sent"] == {"traces": 3, "metrics": 3, "logs": 0}


@pytest.mark.medium
@pytest.mark.usefixtures("orphaned_store")
def test_send_fails_if_the_collector_rejects_items(run_cli: RunCli) -> None:
    # The responses of all three signals have the same encoding.
    response = ExportTraceServiceResponse(partial_success={"rejected_spans": 1})
    receiver = ScriptedCollector()
    receiver.enqueue(Response(body=response.SerializeToString()))

    with serve_otlp_http(receiver=receiver):
        result = run_cli("buffer", "send", "spool", receiver.endpoint(), "--journal", "memory")

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "dropped: rejected" in result.stderr


@pytest.mark.medium
def test_export_prefixes_an_attribute_named_like_a_column(run_cli: RunCli, workdir: Path) -> None:
    catalog = PLANT_YAML.replace("brief: Tank", "brief: Tank, attribute: status")
    disk_buffer = DiskBuffer(workdir / "spool", journal=workdir / "memory")
    app = configure_app(unreachable_endpoint(), catalog, disk_buffer=disk_buffer)
    emit_numbered(app.telemetry, 7)
    app.bridge.shutdown(WAIT_TIMEOUT_S)

    result = run_cli("buffer", "export", "spool", "--journal", "memory", "--signal", "traces")

    (row,) = csv.DictReader(io.StringIO(result.stdout))
    assert (row["status"], row["attribute.status"]) == ("unset", "7")


@pytest.mark.parametrize("command", ["show", "export", "send"])
def test_directory_without_a_store_is_not_called_an_empty_buffer(run_cli, workdir, command):
    (workdir / "photos" / "2025").mkdir(parents=True)
    endpoint = [unreachable_endpoint()] if command == "send" else []

    result = run_cli("buffer", command, "photos", *endpoint)

    assert result.exit_code == ExitCode.OK
    assert "photos has no buffered data" in result.stderr
    assert "the buffer is empty" not in result.stderr


@pytest.mark.medium
@pytest.mark.usefixtures("orphaned_store")
@pytest.mark.parametrize("command", ["show", "export", "send"])
def test_subdirectory_of_a_buffer_is_a_usage_error(run_cli, command):
    endpoint = [unreachable_endpoint()] if command == "send" else []

    result = run_cli("buffer", command, "spool/1", *endpoint)

    assert result.exit_code == ExitCode.USAGE
    assert "parent directory" in result.stderr


def test_invalid_header_is_not_echoed(run_cli):
    result = run_cli("buffer", "send", ".", unreachable_endpoint(), "--header", "Api-Key: s3cret")

    assert result.exit_code == ExitCode.USAGE
    assert "s3cret" not in result.output


def test_nested_attribute_values_are_encoded_once():
    request = REQUEST_TYPES["logs"]()
    record = request.resource_logs.add().scope_logs.add().log_records.add(severity_number=9)
    cities = record.body.kvlist_value.values.add(key="cities")
    cities.value.array_value.values.add(string_value="Zürich")

    [(values, _)] = rows("logs", request.SerializeToString())

    row = dict(zip(COLUMNS["logs"], values, strict=True))
    assert (row["severity"], row["body"]) == ("INFO", '{"cities": ["Zürich"]}')


@pytest.mark.medium
@pytest.mark.usefixtures("orphaned_store")
def test_export_names_the_other_signals_with_data(run_cli, workdir):
    [traces] = (workdir / "spool").glob("*/traces-*")
    traces.rename(traces.with_suffix(".refused"))
    arguments = ["buffer", "export", "spool", "--journal", "memory"]

    assert re.findall(r"--signal (\w+)", run_cli(*arguments).stderr) == ["logs"]
    assert re.findall(r"--signal (\w+)", run_cli(*arguments, "--refused").stderr) == ["traces"]
    assert run_cli(*arguments, "--signal", "metrics").stderr == ""


@pytest.mark.medium
def test_export_keeps_text_as_text_and_numbers_as_numbers(run_cli, workdir):
    formulas = ["=1+1", "+49 30 1234", "-5", "@SUM(1,1)", "\t=1", "\r=1"]
    others = ["green\rtea", "a=b", -5, -0.5]
    disk_buffer = DiskBuffer(workdir / "spool", journal=workdir / "memory")
    app = configure_app(unreachable_endpoint(), disk_buffer=disk_buffer)
    for term in [*formulas, *others]:
        app.telemetry.execute("kiosk.search", {}, {"term": term})
    app.bridge.shutdown(WAIT_TIMEOUT_S)
    command = ["buffer", "export", "spool", "--journal", "memory", "--signal", "logs"]

    table = csv.DictReader(io.StringIO(run_cli(*command).stdout, newline=""))

    cells = [row["kiosk.term"] for row in table if row["event"] == "kiosk.search"]
    assert cells == [*(f"'{formula}" for formula in formulas), *map(str, others)]
    assert '"=1+1"' in run_cli(*command, "--json").stdout


def test_show_points_to_the_buffer_of_a_second_bridge(run_cli, workdir):
    (workdir / "spool" / "bridge-2").mkdir(parents=True)

    assert "bridge-2" in run_cli("buffer", "spool").stderr


@pytest.mark.parametrize("point", [{"count": 2}, {"count": 2, "sum": 0.0}])
def test_histogram_row_only_has_a_value_if_the_sum_is_known(point):
    metric = {"name": "plant.drift", "histogram": {"data_points": [point]}}
    resource = {"scope_metrics": [{"metrics": [metric]}]}
    request = REQUEST_TYPES["metrics"](resource_metrics=[resource])

    (row,) = buffer_export.rows("metrics", request.SerializeToString())

    assert row.values[buffer_export.COLUMNS["metrics"].index("value")] == point.get("sum")
