# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus read` and `write`, against a virtual device."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heliograph._cli import ExitCode
from heliograph._util.import_errors import install_hint
from heliograph.modboss import Schema
from heliograph.modboss.profiles import profile
from heliograph.modboss.virtual import (
    ApplyAfter,
    Cut,
    Refuse,
    Silence,
    VirtualDevice,
    VirtualServer,
    WrongCount,
)
from tests.support.cli import RunCli
from tests.support.modbus import serve_on_virtual_time
from tests.support.ports import free_port
from tests.support.processes import run_python

ALL = """\
flow_temp\t55.5\tCel\tinput_register:1
pressure\t1.53\tbar\tinput_register:2
setpoint\t60.0\tCel\tholding_register:10
label\tKeller\t\tholding_register:20-23
heating\tfalse\t\tcoil:1
"""


def test_read_defaults_to_all_readable_values(run_cli: RunCli, url: str) -> None:
    result = run_cli("modbus", "read", url, "--schema", "boiler:Boiler")

    assert (result.stdout, result.stderr, result.exit_code) == (ALL, "", ExitCode.OK)


def test_names_are_read_in_the_order_of_the_request(run_cli: RunCli, url: str) -> None:
    result = run_cli("modbus", "read", url, "-s", "boiler:Boiler", "label", "flow_temp")

    assert result.stdout == (
        "label\tKeller\t\tholding_register:20-23\nflow_temp\t55.5\tCel\tinput_register:1\n"
    )


def test_addresses_need_no_schema(run_cli: RunCli, url: str) -> None:
    specs = (
        "holding:10",
        "input:1:int16:scale=0.1",
        "holding:20-23:utf8",
        "holding:21:2",
        "coil:1",
    )
    result = run_cli("modbus", "read", url, *specs[:3], specs[4])

    assert result.stdout == (
        "holding:10\t600\t\tholding_register:10\n"
        "input:1:int16:scale=0.1\t55.5\t\tinput_register:1\n"
        "holding:20-23:utf8\tKeller\t\tholding_register:20-23\n"
        "coil:1\tfalse\t\tcoil:1\n"
    )
    assert run_cli("modbus", "read", url, specs[3]).stdout == (
        "holding:21:2\t[27756,25970]\t\tholding_register:21-22\n"
    )


@pytest.mark.medium
def test_addresses_may_be_hexadecimal(run_cli: RunCli, url: str, device: VirtualDevice) -> None:
    read = run_cli("modbus", "read", url, "holding:0x0A", "holding:0x14-0x17:utf8", "coil:0X1")
    missing = run_cli("modbus", "read", url, "holding:0x14:0x2:int32:missing=0x4B656C6C")
    written = run_cli("modbus", "write", url, "holding:0x0A=0x10", "--unit", "0x01")

    assert read.stdout == (
        "holding:0x0A\t600\t\tholding_register:10\n"
        "holding:0x14-0x17:utf8\tKeller\t\tholding_register:20-23\n"
        "coil:0X1\tfalse\t\tcoil:1\n"
    )
    assert missing.stdout.split("\t")[1:] == ["null", "", "holding_register:20-21\n"]
    assert (written.exit_code, device["setpoint"]) == (ExitCode.OK, 1.6)
    for wrong in ("holding:0xZZ", "holding:C8h", "holding:0x"):
        refused = run_cli("modbus", "read", url, wrong)
        assert refused.exit_code == ExitCode.USAGE
        assert f"{wrong!r} is not a valid address" in refused.stderr


def test_schema_may_be_a_device_file(run_cli: RunCli, url: str, workdir: Path) -> None:
    (workdir / "boiler.yaml").write_text(
        "schema: Boiler\ninput_registers:\n  pressure: {address: 2, codec: uint16}\n"
    )
    result = run_cli("modbus", "read", url, "-s", "boiler.yaml")

    assert result.stdout == "pressure\t153\t\tinput_register:2\n"


def test_read_prints_a_table_on_a_terminal(
    run_cli: RunCli, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("NO_COLOR", "1")
    shown = run_cli("modbus", "read", url, "-s", "boiler:Boiler", "pressure").stdout

    lines = [line.rstrip() for line in shown.splitlines() if line.strip()]
    assert lines[-1] == " pressure   1.53    bar    input_register:2"
    assert "where" in lines[0]


@pytest.mark.medium
def test_partial_omits_rejected_values(
    run_cli: RunCli, run_cli_json: Callable[..., Any], url: str
) -> None:
    whole = run_cli("modbus", "read", url, "holding:10", "input:9")
    partial = run_cli("modbus", "read", url, "holding:10", "input:9", "--partial")
    document = run_cli_json("modbus", "read", url, "holding:10", "input:9", "--partial", code=1)

    assert whole.exit_code == ExitCode.FINDINGS
    assert "exception 2, illegal data address" in whole.stderr
    assert partial.stdout == (
        "holding:10\t600\t\tholding_register:10\n"
        "input:9\trefused: illegal_data_address\t\tinput_register:9\n"
    )
    assert (partial.stderr, partial.exit_code) == ("1 value refused by the device\n", 1)
    assert [value["refused"] for value in document["values"]] == [None, "illegal_data_address"]


@pytest.mark.medium
def test_partial_shows_the_other_values_if_one_is_undecodable(
    run_cli: RunCli, run_cli_json: Callable[..., Any], url: str, workdir: Path
) -> None:
    (workdir / "odd.yaml").write_text(
        "input_registers:\n"
        "  state: {address: 1, enum: {0: off, 1: on}}\n"
        "  pressure: {address: 2, codec: uint16, scale: 0.01, unit: bar}\n"
    )
    whole = run_cli("modbus", "read", url, "-s", "odd.yaml")
    partial = run_cli("modbus", "read", url, "-s", "odd.yaml", "--partial")
    document = run_cli_json("modbus", "read", url, "-s", "odd.yaml", "--partial", code=1)

    assert (whole.stdout, whole.exit_code) == ("", ExitCode.FINDINGS)
    assert whole.stderr.endswith("which has 0, 1; --partial shows the others\n")
    assert partial.stdout == (
        "state\tmissing: 555 is not a member of enum, which has 0, 1\t\tinput_register:1\n"
        "pressure\t1.53\tbar\tinput_register:2\n"
    )
    assert partial.stderr == "1 value could not be decoded\n"
    assert partial.exit_code == ExitCode.FINDINGS
    missing = (
        "state (input_register 1) cannot decode 555: 555 is not a member of enum, which has 0, 1"
    )
    assert [value["missing"] for value in document["values"]] == [missing, None]


def test_undecodable_register_is_a_finding_and_not_a_usage_error(run_cli: RunCli, url: str) -> None:
    result = run_cli("modbus", "read", url, "holding:10:boolean", "input:1")

    assert result.exit_code == ExitCode.FINDINGS
    assert "a boolean is decoded from 0 or 1, not 600" in result.stderr


def test_gaps_are_not_bridged_by_default(run_cli: RunCli, url: str, device: VirtualDevice) -> None:
    run_cli("modbus", "read", url, "-s", "boiler:Boiler", "setpoint", "label")
    assert len(device.requests) == 2


def test_json_output_uses_native_types(run_cli_json: Callable[..., Any], url: str) -> None:
    document = run_cli_json("modbus", "read", url, "-s", "boiler:Boiler", "flow_temp", "heating")

    assert document["device"] == {"url": url, "unit": 1, "schema": "Boiler"}
    assert document["values"][0] == {
        "name": "flow_temp",
        "object_type": "input_register",
        "address": 1,
        "count": 1,
        "value": 55.5,
        "unit": "Cel",
        "refused": None,
        "missing": None,
    }
    assert document["values"][1]["value"] is False


PUMP = """
holding_registers:
  status: {address: 14, flags: {0: alarm, 15: running}, mode: rw}
  setup: {address: 15, bits: {stage: 0-3, fast: 4}, mode: rw}
  clock: {address: 62, codec: datetime, parts: year/month day/hour minute/second, mode: rw}
  stamp: {address: 70, count: 2, codec: timestamp, mode: rw}
"""


@pytest.mark.medium
def test_single_bits_are_written_by_name_or_by_address(run_cli: RunCli, workdir: Path) -> None:
    (workdir / "pump.yaml").write_text(PUMP, encoding="utf-8")
    pump = VirtualDevice(Schema.from_file("pump.yaml"), raw={"holding_register": {14: [1, 0xFF00]}})
    with VirtualServer(pump) as server:
        by_name = ("status.running=on", "status.alarm=off", "setup.stage=5", "--verify")
        named = run_cli("modbus", "write", server.url, "-s", "pump.yaml", *by_name)
        by_address = run_cli(
            "modbus", "write", server.url, "holding:15:bit=4=on", "holding:15:bit=8=0"
        )
        read = run_cli("modbus", "read", server.url, "-s", "pump.yaml", "setup.fast", "status.bit3")
        wrong = run_cli("modbus", "write", server.url, "-s", "pump.yaml", "status.runing=on")

    assert (named.exit_code, by_address.exit_code) == (ExitCode.OK, ExitCode.OK), named.stderr
    assert pump.raw("holding_register", 14, 2) == [0x8000, 0xFE15]
    assert [line.split()[:2] for line in read.stdout.splitlines()] == [
        ["setup.fast", "true"],
        ["status.bit3", "false"],
    ]
    assert "status has no part 'runing'; did you mean 'running'?" in wrong.stderr


def test_bit_of_a_one_based_schema_is_read_without_a_warning(
    run_cli: RunCli, workdir: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (workdir / "pump.yaml").write_text(f"first_address: 1{PUMP}", encoding="utf-8")
    pump = VirtualDevice(Schema.from_file("pump.yaml"), raw={"holding_register": {13: [0x8000]}})
    with VirtualServer(pump) as server:
        result = run_cli("modbus", "read", server.url, "-s", "pump.yaml", "status.running")

    assert result.stdout.split()[:2] == ["status.running", "true"]
    assert "first_address" not in result.stderr + caplog.text


@pytest.mark.medium
def test_clock_is_set_from_a_timestamp_or_now(run_cli: RunCli, workdir: Path) -> None:
    (workdir / "pump.yaml").write_text(PUMP, encoding="utf-8")
    pump = VirtualDevice(Schema.from_file("pump.yaml"))
    with VirtualServer(pump) as server:
        options = ("modbus", "write", server.url, "-s", "pump.yaml")
        assert run_cli(*options, "clock=2026-12-21T14:15:30").exit_code == ExitCode.OK
        assert pump.raw("holding_register", 62, 3) == [0x1A0C, 0x150E, 0x0F1E]
        assert run_cli(*options, "clock=now", "stamp=now", "--verify").exit_code == ExitCode.OK
        refused = run_cli(*options, "stamp=2026-12-21T14:15:30")

    assert abs(pump["stamp"].timestamp() - time.time()) < 60
    assert abs(pump["clock"].timestamp() - time.time()) < 60
    assert "has no time zone; add one, as in 2026-12-21T14:15:30+01:00" in refused.stderr


def test_settling_time_verifies_a_late_write(
    run_cli: RunCli, url: str, device: VirtualDevice
) -> None:
    device.inject(ApplyAfter(0.1))
    result = run_cli("modbus", "write", url, "holding:10=7", "--verify", "--settling-time", "60")

    assert result.exit_code == ExitCode.OK
    assert device.raw("holding_register", 10) == [7]


def test_values_are_written_and_verified(
    run_cli: RunCli, run_cli_json: Callable[..., Any], url: str, device: VirtualDevice
) -> None:
    schema = ("-s", "boiler:Boiler")
    result = run_cli("modbus", "write", url, *schema, "setpoint=61.5", "heating=on", "label=Öl=1")
    document = run_cli_json("modbus", "write", url, *schema, "setpoint=-3", "--verify")
    run_cli("modbus", "write", url, "holding:10:int16:scale=0.1=20.5", "coil:1=off")
    run_cli("modbus", "write", url, *schema, "command=0x1F")

    assert result.stdout == (
        "setpoint\t61.5\tCel\tholding_register:10\n"
        "heating\ttrue\t\tcoil:1\n"
        'label\t"Öl=1"\t\tholding_register:20-23\n'
    )
    assert (document["verified"], document["written"][0]["name"]) == (True, "setpoint")
    assert dict(device.written[:3]) == {"setpoint": 61.5, "heating": True, "label": "Öl=1"}
    assert device.written[3:-1] == [("setpoint", -3.0), ("setpoint", 20.5), ("heating", False)]
    assert device.written[-1][0] == "command"


def test_write_shows_the_rounded_value(run_cli: RunCli, url: str) -> None:
    result = run_cli("modbus", "write", url, "holding:10:float32=0.1")

    assert result.exit_code == ExitCode.FINDINGS, "there is no register 11"
    shown = run_cli("modbus", "write", url, "holding:20:float32=0.1").stdout.split("\t")[1]
    assert shown == "0.10000000149011612"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["read", "URL"], "specify what to read: addresses such as holding:100:float32"),
        (["read", "URL", "-s", "boiler:Boiler", "humidity"], "no mappings with these names"),
        (["read", "URL", "-s", "boiler:Boiler", "command"], "cannot read these mappings"),
        (["read", "URL", "register:1"], "'register' is not an object type"),
        (["read", "URL", "holding"], "'holding' is not a valid address"),
        (["read", "URL", "holding:x"], "'holding:x' is not a valid address"),
        (["read", "URL", "holding:1-2:3"], "both a last address and a count"),
        (["read", "URL", "holding:1:uint16:scale"], "is not a valid address"),
        (["read", "URL", "-s", "boiler:Kettle"], "has no attribute 'Kettle'"),
        (["read", "URL", "-s", "boiler:Schema.x"], "has no attribute 'x'"),
        (["read", "URL", "-s", "json:loads"], "loads is not a schema"),
        (["read", "URL", "-s", "kettle:Kettle"], "there is no module 'kettle'"),
        (["read", "URL", "-s", "./boiler.py:Boiler"], "expected package.module:Class"),
        (["read", "ftp://x", "holding:1"], "'ftp' is unknown"),
        (["read", "rtu:///dev/tty0", "-u", "0", "holding:1"], "0 is not a unit of a serial"),
        (["write", "URL", "holding:1"], "'holding:1' is not an assignment"),
        (["write", "URL", "-s", "boiler:Boiler", "=5"], "'=5' is not an assignment"),
        (["write", "URL", "-s", "boiler:Boiler", "setpoint=1", "setpoint=2"], "appears twice"),
        (["write", "URL", "-s", "boiler:Boiler", "setpoint=99999"], "setpoint (holding_register"),
        (["write", "URL", "-s", "boiler:Boiler", "flow_temp=1"], "cannot write these mappings"),
        (["write", "URL", "holding:1=hot"], "holding:1"),
        (["write", "URL", "holding:20-21=[1, 70000]"], "integers from 0 to 65535"),
        (["write", "URL", "-s", "boiler:Boiler", "command=1", "--verify"], "without verify"),
        (["write", "URL", "holding:10=1", "--settling-time", "5"], "requires --verify"),
    ],
)
def test_usage_error_sends_no_request(
    run_cli: RunCli, url: str, device: VirtualDevice, arguments: list[str], message: str
) -> None:
    result = run_cli("modbus", *[url if word == "URL" else word for word in arguments])

    assert message in result.stderr.replace("\n", " ")
    assert result.exit_code == ExitCode.USAGE
    assert device.requests == ()


def test_unknown_codec_exits_as_invalid(run_cli: RunCli, url: str, workdir: Path) -> None:
    (workdir / "wrong.py").write_text(
        "from heliograph.modboss import *\nclass Wrong(Schema):\n    a = coil(1, 'float33')\n"
    )
    result = run_cli("modbus", "read", url, "-s", "wrong:Wrong")
    codec = run_cli("modbus", "read", url, "holding:1:float33")

    assert "float33" in result.stderr
    assert "float33" in codec.stderr
    assert (result.exit_code, codec.exit_code) == (ExitCode.INVALID, ExitCode.INVALID)


def test_missing_import_in_a_schema_module_propagates(
    run_cli: RunCli, url: str, workdir: Path
) -> None:
    (workdir / "needy.py").write_text("import nothing_of_the_kind\n")

    with pytest.raises(ModuleNotFoundError, match="nothing_of_the_kind"):
        run_cli("modbus", "read", url, "-s", "needy:Needy")


@pytest.mark.medium
def test_exit_code_reflects_the_kind_of_failure(
    run_cli: RunCli, virtual_url: str, device: VirtualDevice
) -> None:
    read = ("modbus", "read", virtual_url, "holding:10", "--attempts", "1")
    codes = []
    for fault in (Refuse(6), Silence(), Cut(), WrongCount(0)):
        with device.inject(fault):
            codes.append(run_cli(*read).exit_code)
    with device.inject(Refuse(6), times=2):
        codes.append(
            run_cli("modbus", "read", virtual_url, "holding:10", "--attempts", "3").exit_code
        )

    assert codes == [
        ExitCode.FINDINGS,
        ExitCode.TIMEOUT,
        ExitCode.UNREACHABLE,
        ExitCode.FINDINGS,
        ExitCode.OK,
    ]


def test_read_fails_if_nothing_is_listening(run_cli: RunCli) -> None:
    port = free_port()
    result = run_cli("modbus", "read", f"tcp://127.0.0.1:{port}", "holding:1", "--attempts", "1")

    assert result.stderr.startswith(f"heliograph: tcp://127.0.0.1:{port}: no connection: ")
    assert result.exit_code == ExitCode.UNREACHABLE


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("missing", "command", "needed"),
    [
        ("pymodbus", ["read", "rtu:///dev/ttyUSB0", "coil:1"], ("pymodbus", "modbus")),
        ("serial", ["scan", "rtu:///dev/ttyUSB0"], ("pyserial", "modbus")),
        ("pymodbus", ["serve", "-s", "boiler.yaml", "--over", "rtu"], ("pymodbus", "modbus")),
        ("yaml", ["read", "tcp://127.0.0.1", "-s", "boiler.yaml"], ("PyYAML", "modbus")),
    ],
    ids=lambda value: value if isinstance(value, str) else value[0],
)
def test_missing_extra_is_reported_in_one_line(
    workdir: Path, missing: str, command: list[str], needed: tuple[str, str]
) -> None:
    (workdir / "boiler.yaml").write_text("schema: Boiler\n")
    code = (
        f"import sys; sys.modules[{missing!r}] = None; from heliograph._cli import main; "
        f"sys.exit(main(['modbus', *{command!r}]))"
    )
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=False
    )

    package, extras = needed
    assert result.stderr == (f"heliograph: this command needs {package}: {install_hint(extras)}\n")
    assert result.returncode == ExitCode.INVALID


@pytest.mark.medium
def test_only_serial_lines_need_pymodbus() -> None:
    with VirtualServer(VirtualDevice(raw={"holding_register": {0: 7}})) as server:
        code = (
            "import sys; sys.modules['pymodbus'] = None; from heliograph._cli import main; "
            f"sys.exit(main(['modbus', 'read', {server.url!r}, 'holding:0']))"
        )
        output = run_python("-c", code)
    assert [line.split()[:2] for line in output.splitlines()] == [["holding:0", "7"]]


@pytest.mark.medium
def test_transparent_converter_is_suggested_or_detected(run_cli: RunCli) -> None:
    device = VirtualDevice(raw={"holding_register": {0: 7}})
    server = VirtualServer(device, over="rtu+tcp", port=5020)
    with serve_on_virtual_time(server):
        address, short_timeout = f"127.0.0.1:{server.port}", ("--timeout", "0.2", "--attempts", "1")
        read = run_cli("modbus", "read", address, "holding:0", *short_timeout)
        scan = run_cli("modbus", "scan", address, "--units", "1", "--timeout", "0.2")
        identify = run_cli(
            "modbus", "identify", address, "--unit", "1", "--timeout", "0.2", "--json"
        )

    assert read.exit_code == ExitCode.TIMEOUT
    assert f"may use rtu+tcp: rtu+tcp://{address}" in read.stderr
    assert f"heliograph modbus scan rtu+tcp://{address}" in scan.stderr
    assert json.loads(identify.stdout)["url"] == f"rtu+tcp://{address}"


@pytest.mark.parametrize("over", ["tcp", "rtu+tcp"])
def test_timeout_suggests_scanning_for_the_unit_id(run_cli: RunCli, over) -> None:
    device = VirtualDevice(raw={"holding_register": {0: 7}})
    server = VirtualServer(device, over=over, port=5020)
    with serve_on_virtual_time(server), device.inject(Silence()):
        short_timeout = ("--timeout", "0.2", "--attempts", "1")
        read = run_cli("modbus", "read", server.url, "--unit", "1", "holding:0", *short_timeout)

    assert read.exit_code == ExitCode.TIMEOUT
    assert f"`heliograph modbus scan {server.url}` finds the unit IDs on a line" in read.stderr


@pytest.mark.medium
def test_plausibility_warning_suggests_a_correction(run_cli: RunCli, tmp_path: Path) -> None:
    meter = profile("eastron/sdm120")
    file = tmp_path / "meter.yaml"
    text = meter.path.read_text("utf-8")
    file.write_text(text.replace("missing: .nan\n", "missing: .nan\nword_order: little\n"), "utf-8")
    values = {"active_power": 1200, "voltage": 230, "current": 6, "frequency": 50}
    with VirtualServer(VirtualDevice(meter.schema, values)) as server:
        right = run_cli("modbus", "read", server.url, "-s", "eastron/sdm120")
        wrong = run_cli("modbus", "read", server.url, "-s", str(file))
        document = json.loads(
            run_cli("modbus", "read", server.url, "-s", str(file), "--json").stdout
        )
        plain = json.loads(run_cli("modbus", "read", server.url, "-s", meter.name, "--json").stdout)

    assert "Plausibility warning" not in right.stderr
    assert "doubts" not in plain
    assert "Plausibility warning: " in wrong.stderr
    assert "; with swapped words it would be 1200 W" in wrong.stderr
    corrections = {
        doubt["name"]: (doubt["change"], doubt["fitting"]) for doubt in document["doubts"]
    }
    assert corrections["frequency"] == ("swapped words", 50.0)


def test_import_warns_about_implausible_values(run_cli: RunCli, tmp_path: Path) -> None:
    table = tmp_path / "meter.csv"
    rows = ["Address,Name,Type,Scale,Unit", "30001,Voltage,uint16,0.1,V"]
    table.write_text("\n".join([*rows, "30002,Frequency,uint16,0.1,Hz"]), "utf-8")
    common = {"type": "input_register", "codec": "uint16"}
    meter = Schema.from_mappings(
        "Meter", [{"name": "u", "address": 0, **common}, {"name": "f", "address": 1, **common}]
    )
    with VirtualServer(VirtualDevice(meter, {"u": 2300, "f": 5000})) as server:
        result = run_cli("modbus", "import", str(table), server.url, "--json")

    [text] = json.loads(result.stdout)["wrong_values"]
    assert text.endswith("with a scale 10 times smaller it would be 50 Hz (`scale: 0.01`)")
    assert f"Plausibility warning: {text}" in result.stderr
