# SPDX-License-Identifier: Apache-2.0
"""The examples in the commands' help texts run against a simulated device."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest
from openpyxl import Workbook

from heliograph._cli import ExitCode
from heliograph._cli.modbus import modbus
from heliograph.modboss.sample import Boiler
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.support.cli import RunCli
from tests.support.modbus import serve_on_virtual_time
from tests.support.sunspec import model_block, model_chain

HELP = [modbus.epilog or ""]
HELP += [
    (modbus.get_command(None, name)).epilog or ""  # type: ignore[union-attr, arg-type]
    for name in modbus.list_commands(None)  # type: ignore[arg-type]
]
EXAMPLES = re.findall(r"(?m)^  heliograph (modbus .*127\.0\.0\.1:1502.*)$", "\n".join(HELP))


@pytest.mark.medium
@pytest.mark.parametrize("example", EXAMPLES)
def test_help_example_runs_successfully(example: str, run_cli: RunCli, workdir: Path) -> None:
    controls = model_block(123, WMaxLimPct=100, WMaxLimPct_SF=0, WMaxLim_Ena=0)
    sunspec = {40000: model_chain(model_block(103, W=1500, W_SF=0), controls)}
    book = Workbook()
    for row in (["Address", "Name", "Type", "Unit"], [0, "Flow temperature", "S16", "0.1°C"]):
        book.active.append(row)  # type: ignore[union-attr]
    book.save(workdir / "registers.xlsx")
    device = VirtualDevice(Boiler, {"flow_temp": 55}, raw={"holding_register": sunspec})
    with serve_on_virtual_time(VirtualServer(device, port=1502)):
        arguments = shlex.split(example)
        if "watch" in arguments and "--updates" not in arguments:
            arguments += ["--updates", "2"]
        result = run_cli(*arguments)

    assert result.exit_code == ExitCode.OK, result.output
    assert result.stdout or (workdir / "boiler.json").exists()


def test_device_commands_have_examples() -> None:
    commands = {"read", "write", "watch", "scan", "dump", "import", "identify"}
    assert {example.split()[1] for example in EXAMPLES} == commands
