# SPDX-License-Identifier: Apache-2.0
"""The output and the exit codes of `heliograph doctor`."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heliograph._cli import ExitCode
from heliograph.apps.doctor import Finding
from tests.apps.doctor.support import (
    boiler_at,
    diagnose,
    fake_gateway,
    write_config,
)
from tests.support.cli import RunCli, run_cli, run_cli_json, workdir
from tests.support.ports import free_port

__all__ = ["run_cli", "run_cli_json", "workdir"]


@pytest.mark.medium
def test_installation_is_checked_without_a_file(
    run_cli: RunCli, run_cli_json: Callable[..., Any]
) -> None:
    result = run_cli("doctor")

    assert result.exit_code == ExitCode.OK
    assert result.stderr == "OK\n"
    assert "ok\textra\tcatalog\tcomplete" in result.stdout.splitlines()
    document = run_cli_json("doctor")
    assert document["failed"] == 0
    topics = {finding["topic"] for finding in document["findings"]}
    assert topics == {"python", "package", "extra", "library"}
    (celery,) = [finding for finding in document["findings"] if finding["subject"] == "celery"]
    assert "opentelemetry-instrumentation-celery" in celery["fix"]


@pytest.mark.medium
def test_failure_is_printed_with_its_fix(
    run_cli: RunCli, run_cli_json: Callable[..., Any], workdir: Path
) -> None:
    (workdir / "gateway.yaml").write_text("devices: {}\nhelth: '127.0.0.1:8080'\n")

    result = run_cli("doctor", "gateway.yaml")

    assert result.exit_code == ExitCode.FINDINGS
    assert result.stderr == "1 error\n"
    [line] = [line for line in result.stdout.splitlines() if line.startswith("FAILED")]
    assert "gateway.yaml:2:1: unknown key 'helth'" in line
    assert line.endswith("; correct the file")
    assert run_cli_json("doctor", "gateway.yaml", code=1)["failed"] == 1


@pytest.mark.medium
def test_missing_file_exits_with_4(run_cli: RunCli) -> None:
    result = run_cli("doctor", "nowhere.yaml")

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "no such file" in result.stdout


@pytest.mark.medium
def test_warnings_and_incomplete_checks_are_counted_but_exit_with_0(
    run_cli: RunCli, run_cli_json: Callable[..., Any], workdir: Path
) -> None:
    (workdir / "boiler.yaml").write_text("coils: {reset: {address: 7, mode: w}}")
    entry = boiler_at(f"tcp://127.0.0.1:{free_port()}")["boiler"]
    write_config(workdir, devices={"boiler": entry, "other": {**entry, "unit": 2, "timeout": 500}})

    result = run_cli("doctor", "gateway.yaml")
    findings = run_cli_json("doctor", "gateway.yaml")["findings"]

    assert result.exit_code == ExitCode.OK
    assert result.stderr == "0 errors; 1 warning; 2 checks not completed\n"
    assert "-\tsetting\tgateway.yaml\tother waits 500 s" in result.stdout
    assert "?\tdevice\tboiler at " in result.stdout
    assert [finding["status"] for finding in findings if not finding["checked"]] == ["absent"] * 2


@pytest.mark.parametrize(
    ("part", "topic"),
    [
        ("state", "state"),
        ("file", "file"),
        ("mqtt", "broker"),
        ("line", "device"),
        ("peer", "peer"),
        ("unknown", "gateway"),
    ],
)
def test_every_failure_of_a_running_gateway_is_reported(
    tmp_path: Path, part: str, topic: str
) -> None:
    status = {"failures": [{"part": part, "about": "subject", "failure": "broken; repair it"}]}
    with fake_gateway(tmp_path, status) as sections:
        findings = diagnose(tmp_path, topic, **sections)

    text = "the running gateway reports: broken"
    assert findings[-1] == Finding(topic, "subject", "failed", text, "repair it")
