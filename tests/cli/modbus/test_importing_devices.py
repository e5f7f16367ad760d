# SPDX-License-Identifier: Apache-2.0
"""Import of another tool's configuration as device files and a gateway file."""

from __future__ import annotations

import json

import pytest

from heliograph._cli import main
from heliograph.apps.gateway import load
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.support.ports import free_port

METERS = """\
modbus:
  - name: meters
    type: tcp
    host: 127.0.0.1
    port: 1502
    sensors:
      - {name: Power, address: 1, slave: 1, scan_interval: 5}
      - {name: Energy, address: 2, slave: 1, scan_interval: 60, min_value: 0}
      - {name: Power, address: 1, slave: 2}
"""


def test_devices_get_device_files_and_gateway_entries(tmp_path, capsys):
    (tmp_path / "modbus.yaml").write_text(METERS)
    plant = tmp_path / "plant"
    assert main(["modbus", "import", str(tmp_path / "modbus.yaml"), "-o", str(plant)]) == 0
    message = capsys.readouterr().err
    assert "meters-1: omitted: line 8: Energy: min_value" in message
    devices = load(plant / "gateway.yaml").devices
    assert [(device.name, device.unit) for device in devices.values()] == [
        ("meters-1", 1),
        ("meters-2", 2),
    ]
    groups = [(group.every, group.names) for group in devices["meters-1"].groups]
    assert groups == [(5, ("Power",)), (60, ("Energy",))]
    assert not any(mapping.writable for mapping in devices["meters-1"].schema.mappings.values())


@pytest.mark.medium
def test_devices_are_appended_to_an_existing_gateway_file(tmp_path, capsys):
    plant = tmp_path / "plant"
    for name in ("one", "two"):
        (tmp_path / "modbus.yaml").write_text(METERS.replace("meters", name))
        assert main(["modbus", "import", str(tmp_path / "modbus.yaml"), "-o", str(plant)]) == 0
    assert [*load(plant / "gateway.yaml").devices] == ["one-1", "one-2", "two-1", "two-2"]
    capsys.readouterr()
    assert main(["modbus", "import", str(tmp_path / "modbus.yaml"), "-o", str(plant)]) == 2
    assert "two-1.yaml, " in capsys.readouterr().err


@pytest.mark.medium
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_existing_gateway_file_keeps_its_encoding(tmp_path, encoding):
    gateway = tmp_path / "gateway.yaml"
    gateway.write_text("# Mühle\ndevices: {}\n", encoding)
    (tmp_path / "modbus.yaml").write_text(METERS)

    assert main(["modbus", "import", str(tmp_path / "modbus.yaml"), "-o", str(tmp_path)]) == 0
    assert [*load(gateway).devices] == ["meters-1", "meters-2"]
    assert gateway.read_bytes().startswith("# Mühle".encode(encoding))


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("modbus.yaml", METERS.replace(" 127.0.0.1", "")),
        (
            "modbus.json",
            """{"master": {"slaves": [{"unitId": 1, "port": 502, "timeseries": [
                {"tag": "a", "type": "16int", "functionCode": 3, "objectsCount": 1, "address": 1}
            ]}]}}""",
        ),
        (
            "evcc.yaml",
            """meters:
              - name: grid
                type: custom
                power: {source: modbus, id: 1, register: {address: 1, type: input, decode: int16}}
            """,
        ),
    ],
    ids=["Home Assistant", "ThingsBoard", "evcc"],
)
def test_empty_host_is_reported_and_gives_no_address(tmp_path, capsys, name, text):
    (tmp_path / name).write_text(text)

    assert main(["modbus", "import", str(tmp_path / name), "--json"]) == 0
    device = json.loads(capsys.readouterr().out)["devices"][0]
    assert device["address"] is None
    assert any("is empty" in remark for remark in device["to_check"])


def test_device_without_a_unit_id_is_commented_out(tmp_path, capsys):
    text = METERS.replace("slave: 1", "slave: !secret unit")
    (tmp_path / "modbus.yaml").write_text(text)
    plant = tmp_path / "plant"
    assert main(["modbus", "import", str(tmp_path / "modbus.yaml"), "-o", str(plant)]) == 0
    assert [*load(plant / "gateway.yaml").devices] == ["meters-2"]
    assert "#    unit: ID\n" in (plant / "gateway.yaml").read_text()
    assert "does not specify its unit" in capsys.readouterr().err


def test_url_and_unit_replace_secrets(tmp_path, capsys):
    text = METERS.replace("127.0.0.1", "!secret host").replace("slave: 1", "slave: !secret unit")
    (tmp_path / "modbus.yaml").write_text(text.replace("slave: 2", "slave: !secret unit"))
    command = ["modbus", "import", str(tmp_path / "modbus.yaml"), "127.0.0.1:1503", "--unit", "7"]
    assert main([*command, "--json"]) == 0
    (device,) = json.loads(capsys.readouterr().out)["devices"]
    assert (device["address"], device["unit"]) == ("tcp://127.0.0.1:1503", 7)


def test_multiple_devices_need_a_directory(tmp_path, capsys):
    (tmp_path / "modbus.yaml").write_text(METERS)
    file = str(tmp_path / "device.yaml")
    assert main(["modbus", "import", str(tmp_path / "modbus.yaml"), "-o", file]) == 2
    assert "2 devices need a directory" in capsys.readouterr().err


@pytest.mark.parametrize("name", ["registers.csv"])
def test_table_output_must_be_a_file(tmp_path, capsys, name):
    (tmp_path / name).write_text("Address,Name,Type\n1,power,U16\n")
    assert main(["modbus", "import", str(tmp_path / name), "-o", str(tmp_path)]) == 2
    assert "is a directory" in capsys.readouterr().err


TELEGRAF = """\
[[inputs.modbus]]
  name = "meter"
  interval = "5s"
  slave_id = 1
  controller = "tcp://127.0.0.1:1502"
  holding_registers = [
    { name = "power", byte_order = "AB", data_type = "FIXED", scale=0.1, address = [0]},
  ]
"""
THINGSBOARD = """\
{"master": {"slaves": [{"host": "127.0.0.1", "port": 1502, "unitId": 1, "deviceName": "meter",
  "pollPeriod": 5000, "byteOrder": "BIG", "timeseries": [
    {"tag": "power", "type": "16int", "functionCode": 3, "address": 0, "divider": 10}]}]}}
"""
EVCC = """\
interval: 5s
meters:
  - name: meter
    type: custom
    power:
      source: modbus
      uri: 127.0.0.1:1502
      id: 1
      register: {address: 0, type: holding, decode: int16}
      scale: 0.1
"""


@pytest.mark.parametrize(
    ("name", "text"),
    [("telegraf.conf", TELEGRAF), ("modbus.json", THINGSBOARD), ("evcc.yaml", EVCC)],
)
def test_source_tool_is_detected_from_its_configuration(tmp_path, name, text):
    (tmp_path / name).write_text(text)
    plant = tmp_path / "plant"
    assert main(["modbus", "import", str(tmp_path / name), "-o", str(plant)]) == 0
    (device,) = load(plant / "gateway.yaml").devices.values()
    assert (device.name, device.unit) == ("meter", 1)
    assert [group.every for group in device.groups] == [5]
    assert device.schema.mappings["power"].decode([0xFFFE]) == -0.2
    assert "connection: {unit: 1}" in (plant / "meter.yaml").read_text()


def imported(workdir, text, name="telegraf.conf"):
    (workdir / name).write_text(text)
    return main(["modbus", "import", str(workdir / name), "-o", str(workdir / "plant")])


@pytest.mark.medium
def test_devices_with_the_same_name_can_share_a_directory(tmp_path, capsys):
    elsewhere, more = TELEGRAF.replace("1502", "1503"), TELEGRAF.replace("power", "energy")
    assert [imported(tmp_path, text) for text in (TELEGRAF, elsewhere, more)] == [0, 0, 0]
    assert imported(tmp_path, elsewhere) == 2
    assert "meter-2.yaml: already imported" in capsys.readouterr().err
    devices = load(tmp_path / "plant" / "gateway.yaml").devices
    assert [
        (name, device.transport.port, *device.schema.mappings) for name, device in devices.items()
    ] == [
        ("meter", 1502, "power"),
        ("meter-2", 1503, "power"),
        ("meter-3", 1502, "energy"),
    ]


@pytest.mark.medium
def test_device_named_gateway_does_not_overwrite_the_gateway_file(tmp_path):
    for port in ("1502", "1503"):
        assert imported(tmp_path, TELEGRAF.replace("meter", "gateway").replace("1502", port)) == 0
    assert [*load(tmp_path / "plant" / "gateway.yaml").devices] == ["gateway-2", "gateway-3"]


@pytest.mark.parametrize(("every", "named"), [(0, True), (604800, True), (86400, False)])
def test_interval_is_capped_at_one_day(tmp_path, capsys, every, named):
    text = METERS.replace("interval: 60", f"interval: {every}")
    assert imported(tmp_path, text, "modbus.yaml") == 0
    assert ("meters-1: to check: Energy: read once a day" in capsys.readouterr().err) is named
    device = load(tmp_path / "plant" / "gateway.yaml").devices["meters-1"]
    assert [group.every for group in device.groups] == [5, 86400]


@pytest.mark.medium
def test_import_explains_how_to_check_the_values(tmp_path, capsys):
    assert imported(tmp_path, EVCC, "evcc.yaml") == 0
    message = capsys.readouterr().err
    assert message.endswith(f"heliograph doctor {tmp_path / 'plant' / 'gateway.yaml'}\n")
    assert imported(tmp_path, TELEGRAF.replace("1502", "1503").replace("power", "level")) == 0
    assert "meter-2 cannot be checked: no unit or name" in capsys.readouterr().err


HOME_ASSISTANT = """\
modbus:
  - {name: meter, type: tcp, host: 127.0.0.1, port: 1502, sensors: [
      {name: Grid frequency, address: 0, slave: 1, scale: 0.1}]}
"""
ESPHOME = """\
modbus_controller: {id: meter, address: 1}
sensor:
  - {platform: modbus_controller, name: Grid frequency, register_type: holding, address: 0,
     value_type: U_WORD, filters: [{multiply: 0.1}]}
"""
SOC = EVCC.replace("    power:", "    soc:")


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("telegraf.conf", TELEGRAF.replace("power", "frequency"), "it would be 50"),
        ("modbus.json", THINGSBOARD.replace("power", "frequency"), "it would be 50"),
        ("modbus.yaml", HOME_ASSISTANT, "with a scale 10 times smaller it would be 50"),
        ("node.yaml", ESPHOME, "with a scale 10 times smaller it would be 50"),
        ("evcc.yaml", SOC, "is 500 %: a percentage is between 0 and 100 %"),
    ],
)
def test_devices_are_only_read_and_checked_on_request(tmp_path, capsys, name, text, message):
    with VirtualServer(VirtualDevice(raw={"holding_register": {0: [5000]}})) as server:
        (tmp_path / name).write_text(text.replace("1502", str(server.port)))
        command = ["modbus", "import", str(tmp_path / name), server.url, "--spacing", "0"]
        assert main(command) == 0
        assert not server.device.requests
        capsys.readouterr()

        assert main([*command, "--read", "--json"]) == 0
        assert not server.device.written
    [device] = json.loads(capsys.readouterr().out)["devices"]
    [doubt] = device["wrong_values"]
    assert message in doubt


def test_unchecked_devices_are_reported(tmp_path, capsys):
    with VirtualServer(VirtualDevice(raw={"holding_register": {0: [500]}})) as server:
        right = TELEGRAF.replace("1502", str(server.port))
        away = TELEGRAF.replace("1502", str(free_port()))
        text = right + away + TELEGRAF.replace("127.0.0.1", "$HOST")
        (tmp_path / "telegraf.conf").write_text(text)
        command = ["modbus", "import", str(tmp_path / "telegraf.conf"), "--read"]
        assert main([*command, "-o", str(tmp_path / "plant")]) == 0

    first, second, third, last = capsys.readouterr().err.splitlines()[-4:]
    assert "drafts" in last
    assert first.endswith("compared with others: 0 of 1. All values are plausible")
    assert "The values were not checked" in second
    assert third.endswith("not checked: the configuration has no address for it; pass URL")
    assert len(load(tmp_path / "plant" / "gateway.yaml").devices) == 2


def test_unreadable_value_is_not_called_plausible(tmp_path, capsys):
    absent = '{ name = "voltage", byte_order = "AB", data_type = "UINT16", address = [50]},'
    with VirtualServer(VirtualDevice(raw={"holding_register": {0: [500]}})) as server:
        text = TELEGRAF.replace("1502", str(server.port)).replace("[0]},", f"[0]}}, {absent}")
        (tmp_path / "telegraf.conf").write_text(text)
        assert main(["modbus", "import", str(tmp_path / "telegraf.conf"), "--read"]) == 0

    messages = capsys.readouterr().err
    assert "voltage could not be read" in messages
    assert "All values are plausible" not in messages


def test_read_option_reads_unknown_quantities_but_no_write_only_register(tmp_path, capsys):
    table = tmp_path / "press.csv"
    table.write_text("Address,Name,Access\n0,Strokes,R\n1,Reset,WO\n2,Jams,R\n9,Absent,R\n")
    with VirtualServer(VirtualDevice(raw={"holding_register": {0: [1, 2, 3]}})) as server:
        assert main(["modbus", "import", str(table), server.url, "--read"]) == 0

    assert {(request.address, request.count) for request in server.device.requests} == {
        (0, 1),
        (2, 1),
        (9, 1),
    }
    messages = capsys.readouterr().err
    assert "absent could not be read" in messages
    assert "draft" in messages


def test_read_option_requires_a_url_for_a_table(tmp_path, capsys):
    (tmp_path / "registers.csv").write_text("address,name,type\n0,Voltage,uint16\n")

    assert main(["modbus", "import", str(tmp_path / "registers.csv"), "--read"]) == 2
    assert "--read needs the device's URL" in capsys.readouterr().err


def test_sole_incomplete_device_has_instructions_that_work(tmp_path, capsys):
    assert imported(tmp_path, TELEGRAF.replace("127.0.0.1", "$HOST")) == 0
    assert "`devices: {}`, remove the braces" in capsys.readouterr().err
    file = tmp_path / "plant" / "gateway.yaml"
    text = file.read_text().replace("\n#  ", "\n  ").replace("devices: {}\n", "devices:\n")
    file.write_text(text.replace("HOST:PORT", "127.0.0.1:1502"))
    assert [*load(file).devices] == ["meter"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[[inputs.cpu]]\n", "has no registers; specify the file with"),
        ("[[inputs.modbus]]\nslave_id = 1\n", "Telegraf reads no Modbus values in this file"),
    ],
)
def test_configuration_without_registers_is_an_error(tmp_path, capsys, text, message):
    assert imported(tmp_path, text) == 1
    assert message in capsys.readouterr().err


WRITE_ONLY = "    switches: [{name: Relay, address: 1, slave: 2}]\n"


def test_single_output_file_reports_the_omissions_of_other_devices(tmp_path, capsys):
    (tmp_path / "modbus.yaml").write_text(METERS.replace("slave: 2", "slave: 1") + WRITE_ONLY)
    command = ["modbus", "import", str(tmp_path / "modbus.yaml"), "-o", str(tmp_path / "one.yaml")]
    assert main(command) == 0
    assert "Relay: it is write-only" in capsys.readouterr().err


@pytest.mark.parametrize("output", ["plant", "one.yaml"])
def test_import_without_any_value_fails_and_reports_why(tmp_path, capsys, output):
    (tmp_path / "modbus.yaml").write_text(METERS.partition("    sensors")[0] + WRITE_ONLY)
    command = ["modbus", "import", str(tmp_path / "modbus.yaml"), "-o", str(tmp_path / output)]
    assert main(command) == 1
    assert "Relay: it is write-only" in capsys.readouterr().err
    assert not (tmp_path / output).exists()


def test_url_that_completes_two_hubs_with_the_same_unit_id_is_reported(tmp_path, capsys):
    house = METERS.replace("meters", "house").replace("127.0.0.1", "!secret house")
    garage = house.replace("house", "garage").replace("slave: 2", "slave: 3")
    (tmp_path / "modbus.yaml").write_text(house + garage.removeprefix("modbus:\n"))

    assert main(["modbus", "import", str(tmp_path / "modbus.yaml"), "127.0.0.1", "--json"]) == 0

    devices = json.loads(capsys.readouterr().out)["devices"]
    remarks = {device["name"]: " ".join(device["to_check"]) for device in devices}
    assert "same address and unit ID as garage-1" in remarks["house-1"]
    assert "same address and unit ID as house-1" in remarks["garage-1"]
    assert remarks["house-2"] == remarks["garage-3"] == ""


@pytest.mark.medium
def test_device_that_the_gateway_reads_under_another_name_is_reported(tmp_path, capsys):
    one_unit = METERS.replace("      - {name: Power, address: 1, slave: 2}\n", "")
    assert imported(tmp_path, one_unit, "modbus.yaml") == 0
    assert imported(tmp_path, METERS, "modbus.yaml") == 0

    messages = capsys.readouterr().err
    assert "meters-1: to check: the gateway's device meters already reads" in messages
    assert "meters-2: to check" not in messages


ESPHOME = """\
modbus_controller: [{id: meter, address: 1}]
sensor: [{platform: modbus_controller, name: Voltage, register_type: read, address: 0}]
"""


@pytest.mark.medium
def test_devices_without_an_address_are_distinguished_by_unit_id(tmp_path):
    second_unit = ESPHOME.replace("address: 1", "address: 2")
    texts = (ESPHOME, second_unit, second_unit)

    assert [imported(tmp_path, text, "board.yaml") for text in texts] == [0, 0, 2]
    assert "unit: 2" in (tmp_path / "plant" / "meter-2.yaml").read_text()


@pytest.mark.parametrize(
    "entry",
    [
        "{address: 'tcp://127.0.0.1:1503', schema: eastron/sdm630}\t# by the door",
        "{address: tcp://127.0.0.1:1503?timeout=5, schema: eastron/sdm630}",
    ],
)
def test_entries_are_printed_if_the_gateway_file_cannot_be_edited(tmp_path, capsys, entry):
    text = f"devices:\n  grid: {entry}\n"
    (tmp_path / "gateway.yaml").write_text(text)
    (tmp_path / "modbus.yaml").write_text(METERS)
    assert main(["modbus", "import", str(tmp_path / "modbus.yaml"), "-o", str(tmp_path)]) == 1
    assert "schema: meters-1.yaml" in capsys.readouterr().err
    assert (tmp_path / "gateway.yaml").read_text() == text
