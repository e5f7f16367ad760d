# SPDX-License-Identifier: Apache-2.0
"""Follow the guide to installing the gateway as a service, without root or systemd.

The system's directories are replaced with temporary ones, and the tests run the commands of the
unit in place of `systemctl`.
"""

from __future__ import annotations

import configparser
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from tests.docs.gateway_page_runner import GatewayPageRunner, read_sections
from tests.docs.page_runner import CODE_BLOCK, FILE_NAME_COMMENT
from tests.support.processes import BIN, REPOSITORY

UNIT = REPOSITORY / "examples/gateway/heliograph-gateway.service"
SUDO = re.compile(r"(?m)^\$ sudo (-u heliograph )?")
SYSTEM_SETUP = re.compile(r"apt-get |python3\.15 -m venv |useradd |\S+/pip |.* /etc/systemd/")


def relocate(text, root):
    """Replace the system's directories with the test environment and directories in `root`."""
    text = text.replace("/opt/heliograph/bin", str(BIN))
    text = text.replace("/etc/heliograph", str(root / "etc"))
    return text.replace("/var/lib/heliograph", str(root / "state"))


def start_service(runner):
    """Run the unit's commands in the directory and environment that systemd would provide."""
    unit = configparser.ConfigParser(interpolation=None)
    unit.read_string(relocate(UNIT.read_text("utf-8"), runner.directory))
    service = unit["Service"]
    state_directory = service["WorkingDirectory"]
    Path(state_directory).mkdir()
    options = {
        "cwd": state_directory,
        "env": {**runner.environment, "STATE_DIRECTORY": state_directory},
    }
    subprocess.run(shlex.split(service["ExecStartPre"]), check=True, **options)
    runner.start(service["ExecStart"], **options)


def run_step(runner, step):
    """Run one command of the page, and compare its output."""
    command = step.removeprefix("$ ")
    if command.startswith("systemctl enable"):
        start_service(runner)
    elif not command.startswith("systemctl ") and not SYSTEM_SETUP.match(command):
        step = step.replace(" -g heliograph", "").replace("/opt/heliograph/bin/", "")
        runner.run_console_block(relocate(step, runner.directory))


@pytest.mark.thorough
def test_service_page_prints_the_documented_output(tmp_path):
    example = read_sections("## Modbus proxy", "### Meter emulation")
    deployment = read_sections("## Deployment", "## Limits")

    with GatewayPageRunner(tmp_path, example + deployment) as runner:
        del runner.environment["OTEL_EXPORTER_OTLP_ENDPOINT"]  # the page has no collector
        for language, block in CODE_BLOCK.findall(example):
            if language == "yaml":
                runner.write(FILE_NAME_COMMENT.match(block)[1], block)
            elif block.startswith("$ heliograph modbus serve"):
                runner.run_console_block(block)
        for _, block in CODE_BLOCK.findall(deployment):
            for step in re.split(r"(?m)^(?=\$ )", SUDO.sub("$ ", block))[1:]:
                run_step(runner, step)

    assert {path.name for path in (tmp_path / "etc").iterdir()} == {"gateway.yaml", "inverter.yaml"}
    assert (tmp_path / "state" / "gateway.writes").exists()


@pytest.mark.thorough
def test_unit_passes_systemd_verification(foreign_tool, tmp_path):
    systemd_analyze = foreign_tool("systemd-analyze", "systemd")
    unit = tmp_path / UNIT.name
    unit.write_text(relocate(UNIT.read_text("utf-8"), tmp_path), "utf-8")

    command = [systemd_analyze, "verify", "--man=no", unit]
    result = subprocess.run(command, capture_output=True, text=True, check=False)

    # An unknown key or an invalid value only causes a warning that names the unit.
    assert UNIT.name not in result.stderr
    assert result.returncode == 0, result.stderr
