# SPDX-License-Identifier: Apache-2.0
"""Options of `heliograph modbus` for delays, function codes, partial writes and broadcasts."""

from __future__ import annotations

import pytest

from heliograph._cli.exit_codes import ExitCode
from heliograph.modboss.virtual import Refuse, VirtualDevice
from heliograph.testing import capture
from tests.support.cli import RunCli
from tests.support.serial_line import Line

DELAY_OPTIONS = ("--spacing", "0.05", "--connect-delay", "0.1", "--close-after", "0")


@pytest.mark.parametrize(
    "arguments",
    [
        ["read", "URL", "coil:1", "holding:10"],
        ["watch", "URL", "coil:1", "holding:10", "--every", "0.01", "--updates", "1"],
        ["scan", "URL", "--units", "1,2"],
        ["dump", "URL", "coil:1-1", "holding:10-10"],
        ["write", "URL", "coil:1=on", "holding:10=600"],
    ],
    ids=lambda arguments: arguments[0],
)
def test_commands_accept_delay_options(
    arguments: list[str], run_cli: RunCli, virtual_url: str
) -> None:
    with capture("modboss.link.connected") as events:
        result = run_cli(
            "modbus",
            *[virtual_url if word == "URL" else word for word in arguments],
            *DELAY_OPTIONS,
        )

    assert result.exit_code == ExitCode.OK, result.output
    assert len(events) == 2, "each request opens a new connection"


@pytest.mark.medium
def test_single_value_can_use_write_multiple(
    run_cli: RunCli, url: str, device: VirtualDevice
) -> None:
    run_cli("modbus", "write", url, "holding:10=1", "coil:1=on", "--no-single-writes")
    run_cli("modbus", "write", url, "holding:10=1", "coil:1=on")

    assert sorted(request.function for request in device.requests) == [5, 6, 15, 16]


def test_partial_write_continues_after_a_rejection(
    run_cli: RunCli, url: str, device: VirtualDevice
) -> None:
    device.inject(Refuse(2), addresses=10)

    result = run_cli("modbus", "write", url, "holding:10=1", "holding:30=7", "--partial")

    assert result.exit_code == ExitCode.FINDINGS
    assert "written before: 'holding:30'; not written: 'holding:10'" in result.stderr
    assert device.raw("holding_register", 30) == [7]


def test_broadcast_address_is_write_only(run_cli: RunCli) -> None:
    with Line() as line:
        options = ("--unit", "0", "holding:1=5")
        written = run_cli("modbus", "write", f"rtu://{line.client}", *options)
        verified = run_cli("modbus", "write", f"rtu://{line.client}", *options, "--verify")
        read = run_cli("modbus", "read", f"rtu://{line.client}", "--unit", "0", "holding:1")

    assert written.exit_code == ExitCode.OK
    assert "no device confirms the write" in written.stderr
    assert "write without verify" in verified.stderr
    assert "0 is not a unit of a serial line" in read.stderr


@pytest.mark.parametrize("option", ["--spacing", "--connect-delay", "--close-after"])
@pytest.mark.parametrize("value", ["-1", "3600", "nan", "soon"])
def test_invalid_delay_is_a_usage_error(option: str, value: str, run_cli: RunCli) -> None:
    result = run_cli("modbus", "read", "tcp://127.0.0.1:1", "holding:1", option, value)

    assert result.exit_code == ExitCode.USAGE
    assert option in result.stderr
