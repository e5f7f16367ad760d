# SPDX-License-Identifier: Apache-2.0
"""Included files, and the limits on the size of an imported configuration."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph._tools.importers import foreign_yaml
from heliograph._tools.importers.sheets import TableError
from heliograph._tools.importers.tool_detection import read_configuration
from heliograph._util.files.reading_and_writing import MAX_BYTES

HUB = "name: roof\ntype: tcp\nhost: 127.0.0.1\ndelay: 5\nsensors: !include {}\n"
SENSORS = "- {name: A, address: 1}\n- {name: B, address: 2, lambda: x}\n"


def import_files(directory: Path, files: dict[str, str]):
    """Write the files, import the first one, and return its only device."""
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    _, (device,) = read_configuration(directory / next(iter(files)))
    return device


@pytest.mark.parametrize(
    "top",
    [
        "modbus: !include modbus/hub.yaml\nautomation: !include missing.yaml",
        "modbus: [!include modbus/hub.yaml]",
        "homeassistant: {packages: {solar: !include package.yaml}}",
    ],
)
def test_includes_are_followed_relative_to_the_including_file(tmp_path, top):
    files = {
        "configuration.yaml": top,
        "package.yaml": "modbus: !include modbus/hub.yaml",
        "modbus/hub.yaml": HUB.format("sensors.yaml"),
        "modbus/sensors.yaml": SENSORS,
    }
    device = import_files(tmp_path, files)
    assert (device.name, device.address) == ("roof", "tcp://127.0.0.1:502")
    assert device.options["connection"] == {"connect_delay": 5}
    assert [mapping["name"] for mapping in device.mappings] == ["A", "B"]
    assert device.left_out == ["line 2 of modbus/sensors.yaml: lambda: this key is not imported"]


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("../outside.yaml", "it is outside the imported file's directory"),
        ("hub.yaml", "it includes itself"),
        ("token.txt", "only .yaml and .yml files"),
        ("missing.yaml", "no such file"),
        ("invalid.yaml", "invalid.yaml:1: invalid YAML"),
    ],
)
def test_include_that_cannot_be_followed_is_reported(tmp_path, name, reason):
    files = {"ha/hub.yaml": HUB.format(name), "outside.yaml": SENSORS, "ha/invalid.yaml": "a: b: c"}
    device = import_files(tmp_path, files)
    (reported,) = device.left_out
    assert reported.startswith(f"line 5: sensors has !include {name}: ")
    assert reason in reported
    assert not device.mappings


def test_number_of_included_files_is_limited(tmp_path, monkeypatch):
    monkeypatch.setattr(foreign_yaml, "MAX_INCLUDED_FILES", 1)
    files = {"hub.yaml": HUB.format("a.yaml"), "a.yaml": "- !include b.yaml", "b.yaml": SENSORS}
    (reported,) = import_files(tmp_path, files).left_out
    assert "at most 1 files are included" in reported


def test_esphome_packages_are_merged(tmp_path):
    files = {
        "board.yaml": "substitutions: {unit: 7}\npackages:\n  a: !include meter.yaml\n"
        "  b: github://someone/something\nsensor: !include sensors.yaml\n",
        "meter.yaml": "substitutions: {unit: 1}\nmodbus_controller: {id: meter, address: $unit}\n"
        "sensor: [{platform: modbus_controller, name: A, address: 1}]\n",
        "sensors.yaml": "- {platform: modbus_controller, name: B, address: 2}\n",
    }
    device = import_files(tmp_path, files)
    assert (device.name, device.unit) == ("meter", 7)
    assert [mapping["name"] for mapping in device.mappings] == ["A", "B"]
    assert device.left_out == ["line 2: a remote package: download it, and import it separately"]


def test_oversized_file_is_rejected_with_the_limit(tmp_path):
    with pytest.raises(TableError, match=r"hub\.yaml: larger than the \d+ MiB limit; move"):
        import_files(tmp_path, {"hub.yaml": "modbus:\n" + "#" * MAX_BYTES})


def test_file_with_too_many_aliased_values_is_rejected_with_the_limit(tmp_path):
    levels = [f"a{n + 1}: &a{n + 1} [{', '.join([f'*a{n}'] * 9)}]" for n in range(9)]
    text = "\n".join(["a0: &a0 x", *levels, "modbus: *a9"])
    with pytest.raises(TableError, match=r"more than 200,000 values, after expanding aliases"):
        import_files(tmp_path, {"hub.yaml": text})
