# SPDX-License-Identifier: Apache-2.0
"""Files and settings that use the former names of keys behave as if they used the current ones."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heliograph.apps import _beam as beam
from heliograph.apps.gateway import GatewayConfig, load
from heliograph.catalog import ConfigError

FORMER_NAMES = {
    "ca_file": "authority",
    "cache_ttl": "fresh",
    "directory": "folder",
    "disk_buffer": "keep",
    "max_per_day": "a_day",
    "resend_window": "again",
    "shutdown_timeout": "stop_within",
    "startup_timeout": "patience",
    "takeover_delay": "settle",
}

GATEWAY_FILE = """\
devices:
  inverter:
    address: tcp://127.0.0.1:1502
    schema: inverter.yaml
    writes: {limit: {max_per_day: 7}}
    serve: [{listen: "127.0.0.1:5020", cache_ttl: 9}]
beam:
  shop@127.0.0.1: {tls: {ca_file: ca.pem}}
cluster:
  name: g1@127.0.0.1
  listen: 127.0.0.1:7200
  tls: {certificate: g1.pem, ca_file: ca.pem}
  takeover_delay: 3
  startup_timeout: 4
mqtt: {broker: "mqtts://127.0.0.1", ca_file: ca.pem}
disk_buffer: {directory: buffer, resend_window: 5}
shutdown_timeout: 6
"""

EXPORTER_FILE = "disk_buffer: buffer\nnodes: {shop@127.0.0.1: {tls: {ca_file: ca.pem}}}\n"


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """The path of a configuration file, next to the files that it refers to."""
    (tmp_path / "ca.pem").touch()
    (tmp_path / "inverter.yaml").write_text("holding_registers: {limit: {address: 0, mode: rw}}")
    return tmp_path / "gateway.yaml"


def with_former_keys(text: str) -> str:
    for current_name, former_name in FORMER_NAMES.items():
        text = text.replace(f"{current_name}:", f"{former_name}:")
    return text


def load_text(path: Path, text: str) -> GatewayConfig:
    path.write_text(text)
    return load(path)


def test_reload_from_former_to_current_keys_changes_nothing(path: Path) -> None:
    before = load_text(path, with_former_keys(GATEWAY_FILE))
    after = load_text(path, GATEWAY_FILE)

    assert before.unapplied(after) == []
    # Each load of a device file creates a new schema class.
    device = replace(before.devices["inverter"], schema=after.devices["inverter"].schema)
    assert replace(before, devices={"inverter": device}) == after


def test_exporter_file_with_former_keys_loads_to_an_equal_configuration(path: Path) -> None:
    path.write_text(with_former_keys(EXPORTER_FILE))
    former = beam.load(path)
    path.write_text(EXPORTER_FILE)

    assert former == beam.load(path)


@pytest.mark.parametrize(
    ("text", "key_path"),
    [
        ("keep: {again: -1}", "keep.again"),
        ("stop_within: 0", "stop_within"),
        ("mqtt: {broker: 'mqtt://127.0.0.1', authority: ca.pem}", "mqtt.authority"),
        ("mqtt: {broker: 'mqtts://127.0.0.1', authority: missing.pem}", "mqtt.authority"),
    ],
)
def test_error_points_to_the_key_as_it_is_written(path: Path, text: str, key_path: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load_text(path, f"devices: {{}}\n{text}\n")

    (error,) = caught.value.faults
    assert (error.line, error.path) == (2, key_path)


def test_former_and_current_key_may_both_be_set_to_the_same_value(path: Path) -> None:
    config = load_text(path, "devices: {}\nstop_within: 6\nshutdown_timeout: 6\n")

    assert config == load_text(path, "devices: {}\nshutdown_timeout: 6\n")
