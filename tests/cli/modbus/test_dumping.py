# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus dump`, `diff` and `scan`, against virtual devices."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heliograph._cli import ExitCode
from heliograph.modboss.snapshot import Snapshot
from heliograph.modboss.virtual import (
    Close,
    Early,
    Garbage,
    InjectedFault,
    Refuse,
    Silence,
    VirtualDevice,
    VirtualServer,
    WrongUnit,
)
from tests.cli.cli_reference import assert_documented
from tests.support.cli import RunCli
from tests.support.modbus import serve_on_virtual_time
from tests.support.timeouts import WAIT_TIMEOUT_S

# The default is so short that a response on a real socket may miss it on a busy machine.
LONG_TIMEOUT = f"--timeout={WAIT_TIMEOUT_S}"


def test_schema_is_dumped_to_a_file(run_cli: RunCli, url: str, workdir: Path) -> None:
    result = run_cli("modbus", "dump", url, "-s", "boiler:Boiler", "-o", "boiler.json")

    snapshot = Snapshot.load(workdir / "boiler.json")
    assert (snapshot.source, snapshot.schema, snapshot.objects["input_register"]) == (
        url,
        "Boiler",
        {1: 555, 2: 153},
    )
    assert (result.stdout, result.stderr) == ("", "8 values saved to boiler.json\n")


def test_ranges_are_dumped_to_standard_output(run_cli: RunCli, url: str) -> None:
    result = run_cli("modbus", "dump", url, "holding:9-11", "coil:1")

    snapshot = Snapshot.loads(result.stdout)
    assert snapshot.objects == {"holding_register": {10: 600}, "coil": {1: 0}}
    assert snapshot.refused == {"holding_register": (9, 11)}
    assert result.stderr == "2 values, 2 addresses refused\n"


def test_json_output_embeds_the_snapshot(run_cli_json: Callable[..., Any], url: str) -> None:
    document = run_cli_json("modbus", "dump", url, "coil:1")

    assert document["path"] is None
    assert Snapshot.loads(json.dumps(document["snapshot"])).objects == {"coil": {1: 0}}


def test_transient_errors_are_retried(run_cli: RunCli, url: str, device: VirtualDevice) -> None:
    device.inject(Refuse(6), times=2)

    assert run_cli("modbus", "dump", url, "coil:1").exit_code == ExitCode.OK
    device.inject(Refuse(4))
    assert run_cli("modbus", "dump", url, "coil:1").exit_code == ExitCode.FINDINGS
    assert len(device.requests) == 4, "a permanent error is not retried"


@pytest.mark.parametrize("arguments", [[], ["coil:1", "-s", "boiler:Boiler"]])
def test_dump_requires_either_ranges_or_a_schema(
    run_cli: RunCli, url: str, arguments: list[str]
) -> None:
    result = run_cli("modbus", "dump", url, *arguments)

    assert "either ranges or a --schema" in result.stderr
    assert result.exit_code == ExitCode.USAGE


@pytest.fixture
def dumps(run_cli: RunCli, url: str, device: VirtualDevice) -> None:
    """Write the dumps before.json and after.json, which differ in two values."""
    run_cli("modbus", "dump", url, "-s", "boiler:Boiler", "-o", "before.json")
    device["label"] = "Kessel"
    device.remove("input_register", [2])
    run_cli("modbus", "dump", url, "-s", "boiler:Boiler", "-o", "after.json")


@pytest.mark.medium
@pytest.mark.usefixtures("dumps")
def test_dumps_are_compared(run_cli: RunCli, run_cli_json: Callable[..., Any]) -> None:
    named = run_cli("modbus", "diff", "before.json", "after.json", "-s", "boiler:Boiler")
    plain = run_cli("modbus", "diff", "before.json", "after.json")
    document = run_cli_json(
        "modbus", "diff", "before.json", "after.json", "-s", "boiler:Boiler", code=1
    )
    same = run_cli("modbus", "diff", "before.json", "before.json")

    assert named.stdout == (
        "label\tholding_register:20-23\tKeller\tKessel\npressure\tinput_register:2\t1.53\tmissing\n"
    )
    assert plain.stdout == (
        "\tholding_register:21-22\t27756 25970\t29555 25964\n\tinput_register:2\t153\tmissing\n"
    )
    assert document["changes"][1]["after"] == [None]
    assert (named.exit_code, plain.exit_code) == (ExitCode.FINDINGS, ExitCode.FINDINGS)
    assert (same.stdout, same.exit_code) == ("", ExitCode.OK)


def test_invalid_dump_is_reported(run_cli: RunCli, workdir: Path) -> None:
    (workdir / "bad.json").write_text("{}")

    bad = run_cli("modbus", "diff", "bad.json", "bad.json")
    missing = run_cli("modbus", "diff", "missing.json", "bad.json")

    assert bad.stderr.startswith("heliograph: bad.json is not a snapshot")
    assert bad.exit_code == ExitCode.INVALID
    assert missing.stderr == "heliograph: No such file or directory: missing.json\n"
    assert missing.exit_code == ExitCode.UNREACHABLE


@pytest.mark.medium
def test_scan_lists_the_responding_units(run_cli: RunCli, run_cli_json: Callable[..., Any]) -> None:
    devices = [
        VirtualDevice(raw={"holding_register": {0: number}}, unit=number) for number in range(1, 8)
    ]
    devices[1].remove("holding_register", [0])
    for device, fault in zip(
        devices[2:], (Silence(), Close(), WrongUnit(), Garbage()), strict=False
    ):
        device.inject(fault)
    server = VirtualServer(*devices, port=5020)
    with serve_on_virtual_time(server):
        command = ("modbus", "scan", server.url, "--units", "1-8,10", "--timeout", "0.5")
        result = run_cli(*command)
        document = run_cli_json(*command)
        empty = run_cli("modbus", "scan", server.url, "--units", "0x14-0x15")

    assert result.stdout == "1\tvalue [1]\n2\tillegal_data_address\n7\tvalue [7]\n"
    assert result.stderr.startswith(
        f"Trying 9 units at {server.url}, 0.5 s each at most.\n3 units responded\n3 units timed out"
    )
    assert "--timeout" in result.stderr
    assert "--timeout" not in empty.stderr, "the gateway has reported both units as absent"
    assert document["scanned"] == 9
    assert document["units"][1] == {"unit": 2, "values": None, "error": "illegal_data_address"}
    assert (empty.stdout, empty.exit_code) == ("", ExitCode.FINDINGS)


def test_scan_prints_a_table_on_a_terminal(
    run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("NO_COLOR", "1")
    with VirtualServer(VirtualDevice(raw={"coil": {3: [1, 0]}})) as server:
        result = run_cli(
            "modbus", "scan", server.url, "--units", "1", "--probe", "coil:3:2", LONG_TIMEOUT
        )

    assert [line.split() for line in result.stdout.splitlines()][-2] == ["1", "value", "[1,", "0]"]


@pytest.mark.parametrize("units", ["x", "1-", "256", "-3", "", "5-3", "0xZ"])
def test_invalid_unit_list_is_a_usage_error(run_cli: RunCli, units: str) -> None:
    result = run_cli("modbus", "scan", "tcp://127.0.0.1", f"--units={units}")

    assert "is not a valid unit ID or range" in result.stderr
    assert result.exit_code == ExitCode.USAGE


@pytest.fixture
def reference(request: pytest.FixtureRequest) -> str:
    return (request.config.rootpath / "docs" / "reference" / "cli-json.md").read_text("utf-8")


@pytest.mark.medium
@pytest.mark.usefixtures("dumps")
def test_json_keys_are_documented(
    reference: str, run_cli_json: Callable[..., Any], url: str
) -> None:
    read = run_cli_json("modbus", "read", url, "coil:1")
    written = run_cli_json("modbus", "write", url, "coil:1=on")
    scanned = run_cli_json("modbus", "scan", url, "--units", "1", LONG_TIMEOUT)
    dumped = run_cli_json("modbus", "dump", url, "coil:1")
    compared = run_cli_json("modbus", "diff", "before.json", "after.json", code=1)

    assert_documented(reference, read, "device", "values")
    assert_documented(reference, written, "device", "written")
    assert_documented(reference, scanned, "units")
    assert_documented(reference, dumped, "snapshot")
    assert_documented(reference, compared, "changes")


@pytest.mark.parametrize("fault", [Close(answered=True), Early(0.2)], ids=["closes", "slow_start"])
def test_scan_finds_every_unit_despite_lost_connections(
    run_cli: RunCli, fault: InjectedFault
) -> None:
    devices = [VirtualDevice(raw={"holding_register": {0: 0}}, unit=unit) for unit in range(1, 5)]
    for device in devices:
        device.inject(fault)
    server = VirtualServer(*devices, port=5020)
    with serve_on_virtual_time(server):
        result = run_cli("modbus", "scan", server.url, "--units", "1-4")

    assert [line.split()[0] for line in result.stdout.splitlines()] == ["1", "2", "3", "4"]
