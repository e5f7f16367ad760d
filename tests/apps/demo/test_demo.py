# SPDX-License-Identifier: Apache-2.0
"""`heliograph demo` runs its scenario, reports its checks and cleans up."""

from __future__ import annotations

import asyncio
import json
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from heliograph._cli import ExitCode
from heliograph.apps._demo import Demo
from heliograph.apps.collect import Receiver
from tests.support.ports import free_port
from tests.support.processes import clean_environment, run_process
from tests.support.timeouts import WAIT_TIMEOUT_S

pytestmark = pytest.mark.slow


def run(*options: str, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "heliograph", "demo", "--seconds", "5", *options]
    return run_process(*command, **variables)


def demo_processes(directory: Path) -> set[str]:
    """Return the command lines of the processes that use files in a directory."""
    command_lines = subprocess.run(
        ["ps", "-ewwo", "args"], capture_output=True, text=True, check=True
    ).stdout.splitlines()
    return {line for line in command_lines if str(directory) in line}


@pytest.fixture(scope="module")
def report(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    application_metrics = tmp_path_factory.mktemp("metrics")
    result = run("--json", HELIOGRAPH_MULTIPROCESS_DIR=str(application_metrics))
    assert list(application_metrics.iterdir()) == []
    assert result.returncode == 0, result.stdout + result.stderr
    assert result.stderr == ""
    document: dict[str, Any] = json.loads(result.stdout)
    return document


def test_every_check_passes(report: dict[str, Any]) -> None:
    assert [check for check in report["checks"] if check["passed"] is not True] == []
    assert report["passed"] is True
    assert len(report["checks"]) == 10


def test_devices_move_within_five_seconds_and_are_not_polled_twice(report: dict[str, Any]) -> None:
    assert report["failover"]["devices"] == ["boiler", "pump-south"]
    assert 0 < report["failover"]["seconds"] <= 5.0
    assert report["failover"]["overlap"] <= 0.5


def test_all_signals_arrive_without_drops(report: dict[str, Any]) -> None:
    assert all(report["received"][kind] > 0 for kind in ("spans", "metrics", "logs"))
    assert {totals["dropped"] for totals in report["exported"].values()} == {0}
    # The killed gateway's spans were received, but are missing from the exit summaries.
    assert report["received"]["spans"] >= report["exported"]["traces"]["exported"] > 0


def test_events_are_counted_by_catalog(report: dict[str, Any]) -> None:
    assert set(report["events"]) == {"gateway", "heliograph", "modboss", "partisan"}
    assert report["events"]["gateway"]["gateway.device.taken"] >= 10
    # All three raised the alarm, but the killed gateway may not have saved its last counts.
    assert report["events"]["gateway"]["gateway.alarm.raised"] >= 2
    assert report["events"]["modboss"]["modboss.read.stop"] > 20
    assert "modboss.write.start" in report["not_seen"]


def test_failed_check_exits_with_1() -> None:
    result = run("--endpoint", f"http://127.0.0.1:{free_port()}", "--headless")

    assert result.returncode == 1, result.stdout + result.stderr
    assert re.search(r"^FAILED +The collector could not be reached", result.stdout, re.MULTILINE)
    assert re.search(r"^not checked +\d+ of 24 measured values", result.stdout, re.MULTILINE)
    last = result.stdout.splitlines()[-1]
    assert last == "1 of 7 checks failed; 3 need the built-in collector", result.stdout
    assert "catalog modboss: " not in result.stdout
    assert "\x1b" not in result.stdout
    assert result.stderr == ""


def test_invalid_endpoint_is_a_usage_error() -> None:
    result = run("--endpoint", "nonsense", "--headless")

    assert result.returncode == 2
    assert result.stdout == ""
    assert "Invalid value for '--endpoint': endpoint is 'nonsense', which starts" in result.stderr


def test_demo_does_not_wait_for_a_gateway_that_exited() -> None:
    # Unlike the command, the class doesn't validate the endpoint.
    demo = Demo(5.0, endpoint="nonsense")

    with pytest.raises(
        RuntimeError, match=r"^gateway g\d@127\.0\.0\.1 exited with code 3: heliograph: "
    ):
        asyncio.run(demo.run())

    assert demo.scene.shared is False


def test_external_collector_receives_the_telemetry(tmp_path: Path) -> None:
    names: set[str] = set()
    with Receiver(lambda batch: names.update(metric.name for metric in batch.metrics)) as receiver:
        # A separate directory distinguishes this demo's processes from those of concurrent tests.
        endpoint = f"http://{receiver.http}"
        result = run("--endpoint", endpoint, "--events", TMPDIR=str(tmp_path))

    assert result.returncode == 0, result.stdout + result.stderr
    assert {"gateway.device.value", "modboss.read.duration"} <= names
    assert "All 7 checks passed; 3 need the built-in collector" in result.stdout
    assert re.search(
        r"^catalog modboss: \d+ events, \d+ of \d+ kinds seen$", result.stdout, re.MULTILINE
    )
    assert re.search(r"^  not seen: .*modboss\.write\.start", result.stdout, re.MULTILINE)
    assert demo_processes(tmp_path) == set()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_demo_removes_its_processes_and_files(number: int, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "heliograph", "demo", "--headless", "--seconds", "600"]
    with subprocess.Popen(
        command,
        env=clean_environment(PYTHONUNBUFFERED="1", TMPDIR=str(tmp_path)),
        stdout=subprocess.PIPE,
        text=True,
    ) as demo:
        assert demo.stdout is not None
        next(line for line in demo.stdout if "The gateways have formed" in line)
        before = demo_processes(tmp_path)
        staging_directories = [path.resolve() for path in tmp_path.rglob("*") if path.is_symlink()]
        demo.send_signal(number)
        output = demo.stdout.read()
        code = demo.wait(WAIT_TIMEOUT_S)

    assert len(before) >= 3
    assert code == ExitCode.INTERRUPTED
    assert "ok           3 of 3 gateways found each other" in output
    assert "FAILED" not in output
    assert re.search(r"^Interrupted: \d of 10 checks had passed$", output, re.MULTILINE)
    assert demo_processes(tmp_path) == set()
    assert [*tmp_path.iterdir()] == []
    assert [path for path in staging_directories if path.exists()] == []


def test_exception_in_a_callback_stops_the_demo() -> None:
    def show(demo: Demo) -> None:
        if not stages:
            stages.append(demo.stage)
            raise LookupError

    stages: list[str] = []
    demo = Demo(600.0, show=show)

    with pytest.raises(LookupError):
        asyncio.run(asyncio.wait_for(demo.run(), WAIT_TIMEOUT_S))


def test_modules_in_the_working_directory_are_not_imported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stop_once_running(demo: Demo) -> None:
        if any(gateway.state == "running" for gateway in demo.scene.gateways.values()):
            raise InterruptedError

    (tmp_path / "random.py").write_text("raise SystemExit('a script of the user')")
    monkeypatch.chdir(tmp_path)

    with pytest.raises(InterruptedError):
        asyncio.run(Demo(600.0, show=stop_once_running).run())
