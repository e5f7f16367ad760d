# SPDX-License-Identifier: Apache-2.0
"""`heliograph gateway init`: generating a gateway file for the devices at some addresses."""

from __future__ import annotations

import asyncio
from contextlib import closing
from pathlib import Path
from typing import Literal

import pytest
import yaml

from heliograph._cli import ExitCode
from heliograph.apps.gateway import load
from heliograph.modboss.profiles import named_schema
from heliograph.modboss.sample import Boiler
from heliograph.modboss.virtual import Silence, VirtualDevice, VirtualServer
from heliograph.modboss.virtual._serial_line import NullModem
from tests.support.cli import RunCli
from tests.support.modbus import serve_on_virtual_time
from tests.support.sunspec import COMMON_MODEL, model_block, sunspec_device
from tests.support.timeouts import WAIT_TIMEOUT_S

# The default is so short that a response on a real socket may miss it on a busy machine.
LONG_TIMEOUT = f"--timeout={WAIT_TIMEOUT_S}"
METER = {"frequency": 50.0, "voltage_l1": 230.0}
THREE_PHASE_METER = {**METER, "voltage_l2": 231.0, "voltage_l3": 229.0, "power_factor_l1": 1.0}


def test_init_lists_recognized_devices_and_comments_on_the_others(
    run_cli: RunCli, workdir: Path
) -> None:
    silent = "127.0.0.1:5020"
    meter = VirtualDevice(named_schema("eastron/sdm630"), METER)
    first = VirtualServer(meter, port=5021)
    second = VirtualServer(sunspec_device(model_block(1, **COMMON_MODEL)), port=5022)
    third = VirtualServer(VirtualDevice(Boiler), port=5023)
    with serve_on_virtual_time(first, second, third):
        urls = [first.url, second.url, third.url]
        result = run_cli("gateway", "init", *urls, silent, "--timeout", "0.5")

    assert result.exit_code == ExitCode.FINDINGS, result.stderr
    assert "2 devices at 4 addresses" in result.stderr
    config = load("gateway.yaml")
    assert [device.place.partition("/")[0] for device in config.devices.values()] == [
        "eastron",
        "sunspec",
    ]
    assert [device.address for device in config.devices.values()] == urls[:2]
    text = Path("gateway.yaml").read_text("utf-8")
    assert f"# {third.url}: unit 1 responds" in text
    assert f"# tcp://{silent} does not respond" in text
    assert config.page is not None
    assert config.page.listen == "127.0.0.1:8470"


@pytest.mark.medium
def test_implausible_values_get_a_comment(run_cli: RunCli, workdir: Path) -> None:
    values = {**THREE_PHASE_METER, "current_l1": 1.0, "active_power_l1": 230000.0}
    with VirtualServer(VirtualDevice(named_schema("eastron/sdm630"), values)) as server:
        assert run_cli("gateway", "init", server.url, LONG_TIMEOUT).exit_code == ExitCode.OK

    assert "    # the profile may be wrong: active_power_l1 is 230000 W: " in Path(
        "gateway.yaml"
    ).read_text("utf-8")


@pytest.mark.parametrize("arguments", [[], ["--file", "mine.yaml"]])
def test_existing_file_is_a_usage_error(
    run_cli: RunCli, workdir: Path, arguments: list[str]
) -> None:
    Path("gateway.yaml").write_text("devices: {}")
    Path("mine.yaml").write_text("devices: {}")

    result = run_cli("gateway", "init", "127.0.0.1:9", *arguments)

    assert result.exit_code == ExitCode.USAGE
    fix = "already exists; use --add to add devices to it, or --file to choose another name"
    assert fix in result.stderr


@pytest.mark.parametrize("broker", ["mqtt://me:secret@127.0.0.1", "127.0.0.1:1883"])
def test_invalid_broker_url_is_a_usage_error(run_cli: RunCli, workdir: Path, broker: str) -> None:
    result = run_cli("gateway", "init", "127.0.0.1:9", "--mqtt", broker)

    assert result.exit_code == ExitCode.USAGE
    assert "expected a URL like mqtt://127.0.0.1:1883" in result.stderr
    assert "secret" not in result.stderr
    assert not Path("gateway.yaml").exists()


@pytest.mark.medium
@pytest.mark.parametrize("over", ["tcp", "rtu+tcp"])
def test_every_device_of_a_line_is_found(
    run_cli: RunCli, workdir: Path, over: Literal["tcp", "rtu+tcp"]
) -> None:
    """This includes a transparent converter, although the address has no `rtu+tcp` scheme."""
    meters = [
        VirtualDevice(named_schema("eastron/sdm630"), THREE_PHASE_METER, unit=n)
        for n in (1, 17, 247)
    ]
    line = VirtualServer(*meters, over=over, port=5020)
    with serve_on_virtual_time(line):
        result = run_cli("gateway", "init", f"127.0.0.1:{line.port}", "--timeout", "0.3")

    assert result.exit_code == 0, result.stderr
    assert "3 devices at 1 address" in result.stderr
    devices = load("gateway.yaml").devices
    assert {name: device.unit for name, device in devices.items()} == {
        "sdm630": 1,
        "sdm630-2": 17,
        "sdm630-3": 247,
    }
    assert {device.address for device in devices.values()} == {f"{over}://127.0.0.1:{line.port}"}


@pytest.mark.medium
def test_serial_options_are_kept_in_the_generated_address(run_cli: RunCli, workdir: Path) -> None:
    class ServerOnModem(VirtualServer):
        """Keeps the line's paths across commands, each of which has a new event loop."""

        async def start(self) -> None:
            modem.forward_on(asyncio.get_running_loop())
            await super().start()

    meters = (
        VirtualDevice(named_schema("eastron/sdm630"), THREE_PHASE_METER),
        VirtualDevice(Boiler, unit=2),
    )
    with (
        closing(NullModem()) as modem,
        serve_on_virtual_time(ServerOnModem(*meters, over="rtu", line=modem.device_path)),
    ):
        url = f"rtu://{modem.client_path}?baudrate=9600&stopbits=2"
        assert run_cli("gateway", "init", url, "--units", "1,2").exit_code == 0
        result = run_cli("modbus", "identify", url, "--unit", "1")
    text = Path("gateway.yaml").read_text("utf-8")
    assert [device.address for device in load("gateway.yaml").devices.values()] == [url]
    assert f"device: {{address: {url}, unit: 2" in text
    assert f"heliograph modbus read '{url}' --unit 1" in result.stderr


@pytest.mark.medium
def test_device_that_responds_only_to_unit_0_is_found(run_cli: RunCli, workdir: Path) -> None:
    with VirtualServer(
        VirtualDevice(named_schema("eastron/sdm630"), THREE_PHASE_METER, unit=0)
    ) as server:
        assert run_cli("gateway", "init", server.url, LONG_TIMEOUT).exit_code == 0
    assert [device.unit for device in load("gateway.yaml").devices.values()] == [0]


@pytest.mark.medium
def test_unit_1_overrides_the_default_unit_of_the_profile(run_cli: RunCli, workdir: Path) -> None:
    values = {**THREE_PHASE_METER, "temperature": 40, "battery_charge": 0.5}
    del values["power_factor_l1"]
    with VirtualServer(VirtualDevice(named_schema("goodwe/et"), values, unit=1)) as server:
        assert run_cli("gateway", "init", server.url, LONG_TIMEOUT, "--units", "1").exit_code == 0

    [device] = load("gateway.yaml").devices.values()
    assert (device.place, device.unit) == ("goodwe/et", 1)


@pytest.mark.medium
def test_device_that_responds_to_every_unit_is_listed_once(run_cli: RunCli, workdir: Path) -> None:
    schema = named_schema("eastron/sdm630")
    with VirtualServer(*(VirtualDevice(schema, METER, unit=n) for n in range(1, 248))) as server:
        assert run_cli("gateway", "init", server.url, LONG_TIMEOUT).exit_code == 0
        assert [device.unit for device in load("gateway.yaml").devices.values()] == [1]
        more = ["--units", "3,5-6", "--file", "b.yaml"]
        assert run_cli("gateway", "init", server.url, LONG_TIMEOUT, *more).exit_code == 0
    assert [device.unit for device in load("b.yaml").devices.values()] == [3, 5, 6]


EXISTING_FILE = """\
# The cellar.
devices:
    pump:   # by the door
        address: tcp://127.0.0.1:9
        schema: sunspec
        # or sunspec/1

# Who looks after it: the janitor.
health: "127.0.0.1:8080"
"""


@pytest.mark.medium
@pytest.mark.parametrize(
    ("before", "expected"),
    [
        (
            EXISTING_FILE,
            EXISTING_FILE.replace("        # or sunspec/1\n", "        # or sunspec/1\nNEW"),
        ),
        (EXISTING_FILE.replace("\n", "\r\n"), None),
        (
            "devices: {}   # none yet\ndisk_buffer: false",
            "devices:   # none yet\nNEWdisk_buffer: false",
        ),
        ("devices: {}\nkeep: false", "devices:\nNEWkeep: false"),  # a former key is preserved
        ('{"devices": {}, "disk_buffer": false}', None),
        ('{"devices": {"a": {"address": "tcp://127.0.0.1:9", "schema": "sunspec"}}}', None),
        ("devices: {a: {address: 'tcp://127.0.0.1:9', schema: sunspec},\n}", None),
        ("devices:\n  a: {address: 'tcp://127.0.0.1:9', schema: sunspec}", None),
        (
            "devices:\n  a:\n    address: >\n      tcp://127.0.0.1:9\n\n    schema: sunspec\n\n",
            None,
        ),
    ],
)
def test_add_preserves_the_rest_of_the_file(
    run_cli: RunCli, workdir: Path, before: str, expected: str | None
) -> None:
    path = Path("gateway.yaml")
    path.write_bytes(before.encode())
    names = [*yaml.safe_load(before)["devices"]]
    with VirtualServer(
        VirtualDevice(named_schema("eastron/sdm630"), THREE_PHASE_METER, unit=3)
    ) as server:
        for new in (1, 0):  # the second run finds the device in the file
            result = run_cli("gateway", "init", server.url, LONG_TIMEOUT, "--units", "3", "--add")
            assert result.exit_code == 0, result.stderr
            assert f"gateway.yaml: {new} new device" in result.stderr
            after = path.read_bytes().decode()
    devices = load(path).devices
    assert [*devices] == [*names, "sdm630"]
    assert (devices["sdm630"].address, devices["sdm630"].unit) == (server.url, 3)
    kept = [line for line in after.splitlines(keepends=True) if line in before]
    assert len(kept) >= len(before.splitlines()) - 1
    if expected is not None:
        first, last = expected.split("NEW")
        assert after.startswith(first)
        assert after.endswith(last)


@pytest.mark.medium
def test_add_leaves_a_file_with_an_unsupported_layout_unchanged(
    run_cli: RunCli, workdir: Path
) -> None:
    before = "devices: {\n  a: {address: 'tcp://127.0.0.1:9', schema: sunspec},  # the roof\n}\n"
    Path("gateway.yaml").write_text(before)
    with VirtualServer(VirtualDevice(named_schema("eastron/sdm630"), THREE_PHASE_METER)) as server:
        result = run_cli("gateway", "init", server.url, LONG_TIMEOUT, "--units", "1", "--add")

    assert "Add this under `devices` manually" in result.stderr
    assert Path("gateway.yaml").read_text() == before


@pytest.mark.medium
def test_configured_device_is_not_reported_as_unrecognized(run_cli: RunCli, workdir: Path) -> None:
    with VirtualServer(VirtualDevice(Boiler), VirtualDevice(Boiler, unit=2)) as server:
        existing = f"devices:\n  own: {{address: '{server.url}', schema: sunspec}}\n"
        Path("gateway.yaml").write_text(existing)
        result = run_cli("gateway", "init", server.url, LONG_TIMEOUT, "--units", "1", "--add")
        assert result.exit_code == 0, result.stderr
        result = run_cli("gateway", "init", server.url, LONG_TIMEOUT, "--units", "1-2", "--add")
    assert "unit 2 responds" in result.stderr
    assert "unit 1 responds" not in result.stderr


def test_unresponsive_unit_0_is_reported_as_unresponsive(run_cli: RunCli, workdir: Path) -> None:
    server = VirtualServer(VirtualDevice(Boiler), port=5020)
    with serve_on_virtual_time(server), server.device.inject(Silence()):
        result = run_cli("gateway", "init", server.url, "--units", "0", "--timeout", "0.1")
    assert result.exit_code == ExitCode.FINDINGS, result.stderr
    assert "does not respond" in Path("gateway.yaml").read_text()
