# SPDX-License-Identifier: Apache-2.0
"""`heliograph collect` as a process: its addresses, output and shutdown."""

from __future__ import annotations

import json
import os
import queue
import re
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from heliograph._cli import ExitCode
from heliograph._cli.collect import _enqueuer, _Shutdown
from heliograph._cli.output import Output
from heliograph._util.import_errors import install_hint
from heliograph.apps.collect import BusyError
from heliograph.apps.collect._model import Batch
from tests.support.cli import RunCli
from tests.support.http_client import http_get, http_request
from tests.support.otlp_samples import TRACE_ID, logs_request, metrics_request, traces_request
from tests.support.page_tokens import read_link
from tests.support.processes import clean_environment, run_process
from tests.support.timeouts import WAIT_TIMEOUT_S

FREE_PORTS = ("--http", "127.0.0.1:0", "--grpc", "127.0.0.1:0")
PATHS = {"/v1/traces": traces_request, "/v1/metrics": metrics_request, "/v1/logs": logs_request}


class CollectProcess:
    """A running `heliograph collect`."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def read_stdout(self) -> str:
        assert self.process.stdout is not None
        return self.process.stdout.readline()

    def read_stderr(self) -> str:
        assert self.process.stderr is not None
        return self.process.stderr.readline()

    def stop(self, number: int = signal.SIGINT) -> tuple[str, str]:
        """Send a signal, and return the remaining standard output and standard error."""
        self.process.send_signal(number)
        return self.process.communicate(timeout=WAIT_TIMEOUT_S)


@contextmanager
def collecting(*options: str, **variables: str) -> Iterator[CollectProcess]:
    with subprocess.Popen(
        [sys.executable, "-m", "heliograph", "collect", *options],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=clean_environment(**variables),
    ) as process:
        try:
            yield CollectProcess(process)
        finally:
            process.kill()


def addresses(stderr: str) -> tuple[str, str]:
    """Return the HTTP and gRPC addresses in the startup message."""
    words = stderr.split()
    return words[words.index("HTTP") + 2], words[words.index("gRPC") + 2].rstrip(";")


def send(address: str, path: str = "/v1/traces", body: bytes | None = None) -> int:
    if body is None:
        body = PATHS[path]().SerializeToString()
    headers = {"Content-Type": "application/x-protobuf"}
    return http_request(f"http://{address}{path}", body=body, headers=headers).status


@pytest.mark.thorough
def test_received_data_is_printed_and_summarized() -> None:
    with collecting(*FREE_PORTS) as collector:
        http, grpc_address = addresses(collector.read_stderr())
        send(http, "/v1/logs")
        assert (
            "WARN   shop.order.placed  placed  count=3  trace 0af76519\n" in collector.read_stdout()
        )
        with grpc.insecure_channel(grpc_address) as channel:
            export: Any = channel.unary_unary(
                "/opentelemetry.proto.collector.trace.v1.TraceService/Export"
            )
            export(traces_request().SerializeToString(), timeout=WAIT_TIMEOUT_S)
        assert collector.read_stdout() == f"trace {TRACE_ID}  shop  1 span  4.00 µs\n"
        assert "checkout  4.00 µs  ━━━━━━━━━━━━  server  error: no money" in collector.read_stdout()
        send(http, "/v1/metrics")
        assert collector.read_stdout().startswith("exponential\t\tcount 0\t")
        rows = [collector.read_stdout() for _ in range(4)]
        send(http, body=b"\xff")
        _, stderr = collector.stop()

    assert [row.partition("\t")[0] for row in rows] == ["gauge", "histogram", "sum", "summary"]
    summary, last = stderr.splitlines()
    assert summary == (
        "Received 1 span, 8 metric points, 1 log record, 1 request refused (1 with 400)."
    )
    assert last.startswith("Last refused: POST /v1/traces (400: ")
    assert collector.process.returncode == ExitCode.OK


@pytest.mark.thorough
def test_received_data_also_appears_on_the_page() -> None:
    with collecting(*FREE_PORTS, "--web", "127.0.0.1:0") as collector:
        page = read_link(collector.read_stderr())
        http, _ = addresses(collector.read_stderr())
        assert send(http) == 200
        items = json.loads(http_get(f"{page}latest"))["items"]
        assert [item["id"] for topic, _, item in items if topic == "trace"] == [TRACE_ID]
        assert TRACE_ID[:8] in collector.stop()[0]


def test_invalid_web_option_is_a_usage_error(run_cli: RunCli) -> None:
    invalid = run_cli("collect", "--web", "127.0.0.1:70000", *FREE_PORTS)
    assert invalid.exit_code == ExitCode.USAGE
    assert "Invalid value for --web: invalid address '127.0.0.1:70000'" in " ".join(
        invalid.stderr.split()
    )
    both = run_cli("collect", "--web", "127.0.0.1:0", "--catalog", "heliograph")
    assert both.exit_code == ExitCode.USAGE
    assert "--web and --catalog cannot be used together" in both.stderr


@pytest.mark.thorough
def test_metrics_are_headed_by_the_escaped_service_name() -> None:
    request = metrics_request()
    group = request.resource_metrics[0]
    group.resource.attributes.add(key="service.name").value.string_value = "shop\x1b[2J"
    with collecting(*FREE_PORTS, FORCE_COLOR="1", NO_COLOR="1", COLUMNS="120") as collector:
        http, _ = addresses(collector.read_stderr())
        send(http, "/v1/metrics", request.SerializeToString())
        send(http)
        shown, _ = collector.stop()

    assert 'metrics  \x1b[0m"shop\\u001b[2J"' in shown
    assert "  gauge " in shown
    assert "\x1b[2J" not in shown
    assert f"\x1b[1m{TRACE_ID}" in shown


def many_logs(count: int) -> bytes:
    request = logs_request()
    scope = request.resource_logs[0].scope_logs[0]
    for _ in range(count - 1):
        scope.log_records.add().CopyFrom(scope.log_records[0])
    return request.SerializeToString()


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_acknowledged_data_is_printed_before_exit(number: int) -> None:
    with collecting(*FREE_PORTS, "--json") as collector:
        address = json.loads(collector.read_stdout())["http"]
        assert [send(address, "/v1/logs", many_logs(10_000)) for _ in range(3)] == [200] * 3
        collector.read_stdout()  # the first batch is being printed
        collector.process.send_signal(number)
        assert collector.process.stdout is not None
        *logs, summary = [json.loads(line) for line in collector.process.stdout]
        collector.process.wait()

    assert 1 + len(logs) == summary["logs"] == 30_000
    assert collector.process.returncode == ExitCode.OK


@pytest.mark.thorough
def test_second_interrupt_exits_immediately() -> None:
    with collecting(*FREE_PORTS, "--json") as collector:
        address = json.loads(collector.read_stdout())["http"]
        send(address, "/v1/logs", many_logs(10_000))
        # Nobody reads the output, so the command blocks on the full pipe.
        collector.process.send_signal(signal.SIGINT)
        while collector.process.poll() is None:
            collector.process.send_signal(signal.SIGINT)

    # A third signal may arrive while the interpreter is shutting down.
    assert collector.process.returncode in {ExitCode.INTERRUPTED, -signal.SIGINT}


@pytest.mark.thorough
def test_lines_fit_a_narrow_terminal() -> None:
    with collecting(*FREE_PORTS, FORCE_COLOR="1", NO_COLOR="1", COLUMNS="80") as collector:
        http, _ = addresses(collector.read_stderr())
        for path in PATHS:
            send(http, path)
        shown, _ = collector.stop()

    lines = re.sub(r"\x1b\[[0-9;]*m", "", shown).splitlines()
    assert max(map(len, lines)) <= 80
    assert "  sum          3  counter, delta" in lines


@pytest.mark.thorough
def test_json_has_one_object_per_line() -> None:
    with collecting(*FREE_PORTS, "--json") as collector:
        listening = json.loads(collector.read_stdout())
        for path in PATHS:
            assert send(listening["http"], path) == 200
        assert send(listening["http"], body=b"\xff") == 400
        stdout, stderr = collector.stop(signal.SIGTERM)

    objects = [json.loads(line) for line in stdout.splitlines()]
    assert [item["kind"] for item in objects] == ["span", *["point"] * 8, "log", "summary"]
    assert {(item["version"], item["command"]) for item in [listening, *objects]} == {
        (2, "collect")
    }
    assert objects[0]["trace_id"] == TRACE_ID
    assert {key: objects[-1][key] for key in ("spans", "points", "logs", "refused")} == {
        "spans": 1,
        "points": 8,
        "logs": 1,
        "refused": {"400": 1},
    }
    assert "Received" not in stderr
    assert collector.process.returncode == ExitCode.OK


@pytest.mark.medium
def test_collect_exits_when_idle() -> None:
    with collecting(*FREE_PORTS, "--until-idle", "0.01") as collector:
        send(addresses(collector.read_stderr())[0])
        shown, stderr = collector.process.communicate(timeout=WAIT_TIMEOUT_S)

    # The trace is printed even though it was not due yet.
    assert f"trace {TRACE_ID}" in shown
    assert stderr.startswith("Received 1 span, ")


def test_command_exits_after_its_duration(run_cli: RunCli) -> None:
    before = signal.getsignal(signal.SIGTERM)

    result = run_cli("collect", *FREE_PORTS, "--duration", "0.01")

    assert result.exit_code == ExitCode.OK
    assert result.stdout == ""
    assert result.stderr.endswith("Received 0 spans, 0 metric points, 0 log records.\n")
    assert signal.getsignal(signal.SIGTERM) == before


def test_full_queue_raises_busy_error() -> None:
    put = _enqueuer(queue.SimpleQueue(), 1)
    put(Batch())

    with pytest.raises(BusyError):
        put(Batch())


def test_non_loopback_address_prints_a_warning(run_cli: RunCli) -> None:
    result = run_cli("collect", "--http", "0.0.0.0:0", "--grpc", "off", "--duration", "0.01")

    assert "Warning: other machines can reach 0.0.0.0:" in result.stderr


def test_missing_grpcio_is_reported_and_disables_grpc(
    run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("heliograph._cli.collect.find_spec", lambda name: None)

    result = run_cli("collect", "--http", "127.0.0.1:0", "--duration", "0.01")

    assert f"gRPC is off. To enable it: {install_hint('otel-grpc')}\n" in result.stderr
    assert result.exit_code == ExitCode.OK


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("missing", "needed", "extras", "options"),
    [
        ("opentelemetry", "opentelemetry-proto", "otel", ()),
        ("google", "opentelemetry-proto", "otel", ()),
        ("grpc", "grpcio", "otel-grpc", ("--grpc", "127.0.0.1:0")),
    ],
)
def test_missing_extra_is_reported_in_one_line(
    missing: str, needed: str, extras: str, options: tuple[str, ...]
) -> None:
    code = f"""
import sys
sys.modules[{missing!r}] = None
from heliograph._cli import main
sys.exit(main(["collect", "--http", "127.0.0.1:0", "--duration", "0.01", *{options!r}]))
"""
    result = run_process(sys.executable, "-c", code)

    assert result.stderr == (f"heliograph: this command needs {needed}: {install_hint(extras)}\n")
    assert result.returncode == ExitCode.INVALID


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--http", "nowhere:x"], "invalid address 'nowhere:x': expected host:port"),
        (["--http", "http://localhost:4318"], "not a URL"),
        (["--grpc", "::1"], "put an IPv6 address in brackets"),
        (["--http", "off", "--grpc", "off"], "both --http and --grpc are off"),
        (["--duration", "0"], "0 s is too short; use more than 0 s"),
    ],
)
def test_invalid_options_are_usage_errors(
    run_cli: RunCli, options: list[str], message: str
) -> None:
    result = run_cli("collect", *options)

    assert message in result.stderr
    assert result.exit_code == ExitCode.USAGE


def test_port_in_use_is_reported(run_cli: RunCli) -> None:
    earlier_threads = set(threading.enumerate())
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        result = run_cli("collect", "--http", address, "--grpc", "off")

    assert f"heliograph: can't listen for HTTP at {address}: " in result.stderr
    assert result.exit_code == ExitCode.UNREACHABLE
    new_threads = set(threading.enumerate()) - earlier_threads
    assert not [thread for thread in new_threads if "collect" in thread.name]


SEND_WITHOUT_WAITING = """
import os
import socket

port = int(os.environ["OTEL_EXPORTER_OTLP_ENDPOINT"].rpartition(":")[2])
body = '{"resourceLogs": [{"scopeLogs": [{"logRecords": [{"eventName": "café 😀"}]}]}]}'.encode()
head = b"POST /v1/logs HTTP/1.1\\r\\nHost: a\\r\\nContent-Type: application/json\\r\\n"
for _ in range(30):
    connection = socket.create_connection(("127.0.0.1", port))
    connection.sendall(head + b"Content-Length: %d\\r\\n\\r\\n" % len(body) + body)
os._exit(0)
"""
SLEEP = "import time; print('ready', flush=True); time.sleep(600)"


@pytest.mark.thorough
def test_data_sent_just_before_the_command_exits_is_received():
    with collecting("--", sys.executable, "-c", SEND_WITHOUT_WAITING) as collector:
        _, stderr = collector.process.communicate(timeout=WAIT_TIMEOUT_S)

    assert "30 log records" in stderr


@pytest.mark.thorough
def test_json_is_valid_if_standard_output_is_not_utf_8():
    command = ("--", sys.executable, "-c", SEND_WITHOUT_WAITING)
    with collecting("--json", *command, PYTHONIOENCODING="cp1252") as collector:
        stdout, _ = collector.process.communicate(timeout=WAIT_TIMEOUT_S)

    assert json.loads(stdout.splitlines()[1])["event_name"] == "café 😀"


@pytest.mark.thorough
def test_command_that_is_stopped_after_the_duration_has_not_failed():
    with collecting("--duration", "0.1", "--", sys.executable, "-c", SLEEP) as collector:
        _, stderr = collector.process.communicate(timeout=WAIT_TIMEOUT_S)

    assert "was killed" not in stderr
    assert collector.process.returncode == ExitCode.OK


@pytest.mark.thorough
def test_command_that_is_stopped_by_a_forwarded_signal_has_not_failed():
    with collecting("--", sys.executable, "-c", SLEEP) as collector:
        assert collector.read_stdout() == "ready\n"
        _, stderr = collector.stop(signal.SIGTERM)

    assert "was killed" not in stderr
    assert collector.process.returncode == ExitCode.OK


LINUX_ONLY = pytest.mark.skipif(sys.platform != "linux", reason="needs a subreaper")
START_DAEMON = "sleep 600 >/dev/null 2>&1 & echo $!"


@LINUX_ONLY
@pytest.mark.thorough
def test_waiting_for_leftover_processes_is_explained():
    with collecting("--", "sh", "-c", START_DAEMON) as collector:
        daemon = int(collector.read_stdout())
        try:
            assert "child processes are still running" in collector.read_stderr()
        finally:
            os.kill(daemon, signal.SIGKILL)

        assert collector.process.wait(WAIT_TIMEOUT_S) == ExitCode.OK


@LINUX_ONLY
@pytest.mark.slow
def test_sigterm_stops_collect_even_if_the_command_leaves_processes():
    with collecting("--", "sh", "-c", f"{START_DAEMON}; wait") as collector:
        daemon = int(collector.read_stdout())
        try:
            _, stderr = collector.stop(signal.SIGTERM)
        finally:
            os.kill(daemon, signal.SIGKILL)

    assert "Received 0 spans" in stderr


@pytest.mark.parametrize(
    ("status", "expected"), [(-signal.SIGINT, ""), (128 + signal.SIGINT, ""), (3, "failed")]
)
def test_command_that_ctrl_c_kills_before_the_handler_runs_has_not_failed(status, expected):
    shutdown = _Shutdown(queue.SimpleQueue(), Output("collect", json=False), keeps_page_open=False)
    shutdown.child = SimpleNamespace(status=status, failure="failed", end=lambda: None)

    shutdown.on_signal(signal.SIGINT)

    assert shutdown.stop_child() == expected


def test_json_option_of_the_command_does_not_apply_to_collect(run_cli):
    result = run_cli("collect", "--duration", "x", "--", "jest", "--json")

    assert (result.exit_code, result.stdout) == (ExitCode.USAGE, "")


@pytest.mark.thorough
@pytest.mark.parametrize("options", [(), ("--json",)], ids=["text", "json"])
def test_final_warning_names_the_values_that_arrived_unmasked(options: tuple[str, ...]) -> None:
    request = traces_request()
    attributes = request.resource_spans[0].scope_spans[0].spans[0].attributes
    attributes.add(key="api_key").value.string_value = "hunter2"
    attributes.add(key="cookie").value.string_value = "***"
    with collecting(*FREE_PORTS, *options) as collector:
        http, _ = addresses(collector.read_stderr())
        send(http, body=request.SerializeToString())
        stdout, stderr = collector.stop()

    assert "hunter2" not in stdout + stderr
    assert re.search(r"^Warning: .*unmasked.*: api_key\. ", stderr.splitlines()[-1])
    if options:
        assert json.loads(stdout.splitlines()[-1])["unmasked"] == ["api_key"]
