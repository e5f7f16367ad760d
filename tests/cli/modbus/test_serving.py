# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus serve` as a subprocess that handles requests and signals."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import trustme

from heliograph._cli import ExitCode
from heliograph._cli.modbus.register_arguments import load_schema
from heliograph._cli.modbus.serving import _is_public
from heliograph.modboss import Device, DeviceBusyError, Tls, transport_from_url
from tests.support.cli import RunCli
from tests.support.processes import clean_environment
from tests.support.timeouts import WAIT_TIMEOUT_S

pytestmark = pytest.mark.usefixtures("boiler_py")


class ServerProcess:
    """A running `serve` process."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        assert process.stderr is not None
        self.banner = process.stderr.readline()
        self.url = self.banner.partition(" at ")[2].partition(";")[0]

    def stop(self, signum: int = signal.SIGINT) -> tuple[str, str]:
        """Send a signal, and return the remaining stdout and stderr."""
        self.process.send_signal(signum)
        return self.process.communicate(timeout=WAIT_TIMEOUT_S)


@contextmanager
def serving(*arguments: str) -> Iterator[ServerProcess]:
    with subprocess.Popen(
        [sys.executable, "-m", "heliograph", "modbus", "serve", *arguments],
        env=clean_environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        encoding="utf-8",
    ) as process:
        try:
            yield ServerProcess(process)
        finally:
            process.kill()


@pytest.mark.medium
def test_schema_is_served_with_values_and_faults() -> None:
    options = ("--schema", "boiler:Boiler", "--port", "0", "--unit", "3")
    values = ("--set", "flow_temp=steps(55, 56)", "--set", "label=Keller")
    with serving(*options, *values, "--fault", "refuse=6 for setpoint on writes at 1") as server:
        with Device(load_schema("boiler:Boiler"), transport_from_url(server.url), 3) as device:
            assert device.read(["flow_temp", "label"]) == {"flow_temp": 55.0, "label": "Keller"}
            with pytest.raises(DeviceBusyError):
                device.write({"setpoint": 20}, retry=None)
            device.write({"setpoint": 21})
        stdout, stderr = server.stop()

    assert server.banner == f"Serving Boiler as unit 3 at {server.url}; press Ctrl-C to stop.\n"
    assert [line.partition("  ")[2] for line in stdout.splitlines()] == [
        "#1 unit 3: read input registers 1",
        "#2 unit 3: read holding registers 20 to 23",
        "#3 unit 3: write single register 10 = [200] [Refuse(6)] refused with 6",
        "#4 unit 3: write single register 10 = [210]",
    ]
    assert stderr == "4 requests, 2 writes among them, 1 with faults.\n"
    assert server.process.returncode == ExitCode.OK


def test_profile_is_served_at_its_default_unit_id_with_an_integer_ramp(run_cli: RunCli) -> None:
    ramp = "active_power=ramp(1500.4, 1500.6, 0.1)"
    with serving("--schema", "goodwe/et", "--port", "0", "--set", ramp) as server:
        result = run_cli("modbus", "read", server.url, "--schema", "goodwe/et", "active_power")

    assert "as unit 247" in server.banner
    assert result.stdout.split()[1] in {"1500", "1501"}, result.stderr


@pytest.mark.medium
def test_json_output_has_one_document_per_request() -> None:
    with serving("-s", "boiler:Boiler", "--port", "0", "--json") as server:
        with Device(load_schema("boiler:Boiler"), transport_from_url(server.url)) as device:
            device.write({"heating": True})
        stdout, _ = server.stop(signal.SIGTERM)

    listening, request, summary = [json.loads(line) for line in stdout.splitlines()]
    assert (listening["kind"], listening["url"]) == ("listening", server.url)
    assert request["values"] == [1]
    assert (request["function"], request["object_type"], request["address"]) == (5, "coil", 1)
    assert (summary["requests"], summary["writes"]) == (1, 1)


@pytest.mark.medium
def test_dump_is_served(run_cli: RunCli, url: str, workdir: Path) -> None:
    run_cli("modbus", "dump", url, "-s", "boiler:Boiler", "-o", "boiler.json")
    with serving("boiler.json", "--over", "rtu+tcp", "--port", "0") as server:
        result = run_cli("modbus", "read", server.url, "holding:20:4:utf8", "input:1")
        server.stop()

    assert server.banner.startswith("Serving a dump as unit 1 at rtu+tcp://127.0.0.1:")
    assert [line.split("\t")[1] for line in result.stdout.splitlines()] == ["Keller", "555"]


@pytest.mark.medium
def test_virtual_serial_line_is_served(run_cli: RunCli) -> None:
    with serving("-s", "boiler:Boiler", "--set", "pressure=2.5", "--over", "rtu") as server:
        assert server.url.startswith("rtu:///dev/")
        result = run_cli("modbus", "read", server.url, "-s", "boiler:Boiler", "pressure")
        server.stop()

    assert result.stdout == "pressure\t2.5\tbar\tinput_register:2\n"


@pytest.mark.medium
def test_tls_server_accepts_a_client_certificate(workdir: Path) -> None:
    ca = trustme.CA()
    ca.cert_pem.write_to_path("ca.pem")
    for name, identity in (("server", "127.0.0.1"), ("client", "client@example.org")):
        cert = ca.issue_cert(identity)
        cert.private_key_and_cert_chain_pem.write_to_path(f"{name}.pem")
    tls = ("--over", "tls", "--cert", "server.pem", "--ca", "ca.pem", "--port", "0")
    with serving("-s", "boiler:Boiler", *tls) as server:
        transport = transport_from_url(f"{server.url}?ca=ca.pem&certificate=client.pem")
        assert isinstance(transport, Tls)
        with Device(load_schema("boiler:Boiler"), transport) as device:
            assert device.read("setpoint") == 0.0
        server.stop()


def test_command_exits_after_its_duration(run_cli: RunCli) -> None:
    result = run_cli("modbus", "serve", "-s", "boiler:Boiler", "--port", "0", "--duration", "0.01")

    assert result.stderr.endswith("0 requests, 0 writes among them.\n")
    assert result.exit_code == ExitCode.OK


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ([], "specify what to simulate"),
        (["-s", "boiler:Boiler", "--set", "humidity=3"], "has no mapping 'humidity'"),
        (["-s", "boiler:Boiler", "--set", "humidity"], "is not an assignment"),
        (["-s", "boiler:Boiler", "--set", "setpoint=9999"], "setpoint (holding_register"),
        (["-s", "boiler:Boiler", "--fault", "silence for humidity"], "no mapping 'humidity'"),
        (["-s", "boiler:Boiler", "--fault", "silence times 0"], "times 0 is out of range"),
        (["-s", "boiler:Boiler", "--over", "tls"], "--over tls and --cert must be used together"),
        (
            ["-s", "boiler:Boiler", "--cert", "boiler.py"],
            "--over tls and --cert must be used together",
        ),
        (["-s", "boiler:Boiler", "--port", "65536"], "65536 is not in the range"),
        (["-s", "boiler:Boiler", "--duration", "0"], "0 s is too short"),
        (["-s", "boiler:Boiler", "--line", "/dev/x"], "a line is for 'rtu' and 'ascii'"),
    ],
)
def test_invalid_options_are_usage_errors(
    run_cli: RunCli, arguments: list[str], message: str
) -> None:
    result = run_cli("modbus", "serve", *arguments)

    assert message in result.stderr.replace("\n", " ")
    assert result.exit_code == ExitCode.USAGE


def test_port_in_use_is_reported(run_cli: RunCli, url: str) -> None:
    port = url.rpartition(":")[2]
    result = run_cli("modbus", "serve", "-s", "boiler:Boiler", "--port", port)

    assert "address already in use" in result.stderr.lower()
    assert result.exit_code == ExitCode.UNREACHABLE


@pytest.mark.parametrize(
    ("host", "public"),
    [
        ("127.0.0.1", False),
        ("::1", False),
        ("localhost", False),
        ("/dev/pts/1", False),
        ("0.0.0.0", True),
        ("plc.example", True),
    ],
)
def test_only_non_loopback_hosts_are_public(host: str, public: bool) -> None:
    assert _is_public(host) == public


@pytest.mark.medium
def test_streamed_json_keys_are_documented(
    request: pytest.FixtureRequest, run_cli: RunCli, run_cli_json: Callable[..., Any], url: str
) -> None:
    reference = (request.config.rootpath / "docs/reference/cli-json.md").read_text("utf-8")
    watched = run_cli("modbus", "watch", url, "coil:1", "--updates", "1", "--json").stdout
    with serving("-s", "boiler:Boiler", "--port", "0", "--json") as server:
        run_cli("modbus", "read", server.url, "coil:1")
        stdout, _ = server.stop()

    for document in map(json.loads, (watched + stdout).splitlines()):
        keys = [key for key in document if key not in {"version", "command", "kind"}]
        start = f"| `{document['command']}` | `{document['kind']}` | "
        (row,) = [line for line in reference.splitlines() if line.startswith(start)]
        cell = row.removeprefix(start)
        assert all(f"`{key}`" in cell for key in keys), (row, keys)


def test_unit_id_0_of_the_schema_is_served(run_cli: RunCli, tmp_path: Path) -> None:
    schema = tmp_path / "meter.yaml"
    schema.write_text("connection: {unit: 0}\nholding_registers: {power: 1}\n")

    result = run_cli("modbus", "serve", "-s", str(schema), "--port", "0", "--duration", "0.01")

    assert "as unit 0 " in result.stderr


def test_missing_certificate_is_named(run_cli: RunCli) -> None:
    schema = "heliograph.modboss.sample:Boiler"

    result = run_cli("modbus", "serve", "-s", schema, "--over", "tls", "--cert", "missing.pem")

    assert result.exit_code == ExitCode.USAGE
    assert "missing.pem" in result.stderr


@pytest.mark.parametrize("option", ["--ca", "--key"])
def test_tls_option_without_tls_is_a_usage_error(run_cli: RunCli, option: str) -> None:
    serve = ["modbus", "serve", "-s", "heliograph.modboss.sample:Boiler", "--port", "0"]

    result = run_cli(*serve, "--duration", "0.01", option, __file__)

    assert result.exit_code == ExitCode.USAGE
    assert "--cert" in result.stderr


@pytest.mark.medium
@pytest.mark.parametrize("text", ["AB12", "20240117"])
def test_ascii_input_register_is_set_to_text(tmp_path: Path, text: str) -> None:
    schema = tmp_path / "meter.yaml"
    schema.write_text("input_registers: {serial: {address: 0, codec: ascii, count: 4}}")
    with (
        serving("--schema", str(schema), "--port", "0", "--set", f"serial={text}") as server,
        Device(load_schema(str(schema)), transport_from_url(server.url), 1) as device,
    ):
        assert device.read(["serial"]) == {"serial": text}
