# SPDX-License-Identifier: Apache-2.0
"""Settings that have no effect in combination are reported as warnings, and still load."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from heliograph.apps.gateway import DEFAULT, load
from heliograph.apps.gateway._config_warnings import warnings
from heliograph.modboss import Schema, holding_register
from tests.support.gateway import gateway_with_device, run_gateway
from tests.support.virtual_time import virtual_time

PUMP_FILE = """\
holding_registers:
  speed: {address: 0, codec: uint16, mode: rw}
  level: {address: 1, codec: int16}
  state: {address: 2, enum: {0: idle, 1: running}, mode: rw}
  label: {address: 3, count: 4, codec: text}
  reset: {address: 8, codec: uint16, mode: w}
  timer: {address: 9, codec: uint16, mode: rw}
  total: {add: [speed, level]}
"""
CLUSTER = "cluster: {name: a@b, listen: '127.0.0.1:80', %s}"
MQTT = "mqtt: {broker: 'mqtts://127.0.0.1'%s}"


@pytest.fixture(autouse=True)
def _referenced_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("pump.yaml").write_text(PUMP_FILE)
    Path("secret").write_text("secret")


def warnings_for(text: str) -> list[str]:
    Path("gateway.yaml").write_text(text)
    return warnings(load("gateway.yaml"))


def pump(keys: str = "", schema: str = "pump.yaml") -> str:
    return f"devices: {{a: {{address: 'tcp://127.0.0.1', schema: {schema}, {keys}}}}}\n"


def two_pumps(first: str, second: str) -> str:
    return (
        f"devices:\n  a: {{schema: pump.yaml, unit: 1, address: {first}}}\n"
        f"  b: {{schema: pump.yaml, unit: 2, address: {second}}}\n"
    )


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (pump("groups: {g: {names: [speed]}}, ignore: {level: {above: 8}}"), "`ignore` has no"),
        (pump("groups: {g: {dead_bands: {state: 1}}}"), "state of a is not numeric"),
        (pump("groups: {g: {dead_bands: {label: 1}}}"), "label of a is not numeric"),
        (pump("groups: {g: {every: 5 min, dead_bands: {level: 1}}}"), "the dead bands"),
        (pump("groups: {g: {every: 1 min, dead_bands: {level: 1}}}"), "the dead bands"),
        (pump("groups: {g: {every: 10 min, repeat: 1 min}}"), "`repeat` has no effect"),
        (pump("groups: {g: {names: [level], log: false}}"), "`log` has no effect"),
        (pump("ignore: {label: {above: 8}}"), "label of a is a string"),
        (pump("writes: {state: {maximum: 1}}"), "state of a is not numeric"),
        (pump("groups: {g: {dead_bands: {level: 1}}, h: {every: 5}}"), "group h exports every"),
        (pump("writes: {speed: {for: 60, safe: 0}}"), "`repeats: true`"),
        (pump("writes: {speed: {max_per_day: 9}}"), "`repeats: true`"),
        (pump("writes: {123.Conn: {max_per_day: 9}}", "sunspec"), "`repeats: true`"),
        (pump("spacing: 50"), "`spacing` is 50 s"),
        (pump("timeout: 1000"), "`timeout: 1000 ms`"),
        (pump("single_writes: false"), "`single_writes`"),
        (pump("close_after: 5"), "used every 1 s"),
        (pump("serve: [{listen: '127.0.0.1:5020', allow: [192.0.2.0/24]}]"), "only this machine"),
        (two_pumps("'rtu:///dev/x?baudrate=9600'", "'rtu:///dev/x?parity=E'"), "baudrate, parity"),
        (two_pumps("'rtu:///dev/x'", "'ascii:///dev/x'"), "differ in framing"),
        (two_pumps("'tcp://h'", "'rtu+tcp://h'"), "differ in the scheme"),
        (two_pumps("'tcp://h', connect_delay: 1", "'tcp://h', connect_delay: 2"), "delay` of a"),
        (two_pumps("'tcp://h', close_after: 0", "'tcp://h', close_after: 0.5"), "after` of b"),
        (pump() + "health: 0.0.0.0:80\npage: localhost:80", "`health` at 0.0.0.0:80 and `page`"),
        (pump("serve: [{listen: '127.0.0.1:80'}]") + "health: 127.0.0.1:80", "the same port"),
        (pump() + "cluster: {name: a@b, listen: '[::1]:80'}\nhealth: '[::]:80'", "the same port"),
        (pump() + "health: 127.0.0.1:80\npage: '[::]:80'", "the same port"),
        (pump() + CLUSTER % "tls: {certificate: secret, ca_file: ca.pem}", "`cluster.tls.ca_file`"),
        (two_pumps("'tls://g?ca=secret'", "'tls://h?ca=ca.pem'"), "`ca` in the address of b"),
        (pump() + "keep: {again: 30}", "`disk_buffer.resend_window`"),
        (pump() + "otlp: {signals: [logs], metric_interval: 5}", "`otlp.metric_interval`"),
        (pump() + "otlp: {signals: [metrics], delay: 5}", "`otlp.delay`"),
        (pump() + "otlp: {signals: [logs], quiet_spans: [modboss.read]}", "`otlp.quiet_spans`"),
        (pump() + MQTT % ", password_file: secret", "`mqtt.password_file`"),
        (pump() + MQTT % ", key: secret", "`mqtt.key`"),
        (pump() + MQTT % ", writes: true", "`mqtt.writes` has no effect"),
        (pump("writes: {speed: {}}") + MQTT % ", home_assistant: true", "without `mqtt.writes`"),
        (pump() + "catalogs: [gateway]", "`catalogs`"),
        (pump() + "alarm_file: alarms", "`alarm_file`"),
    ],
)
def test_ineffective_combination_is_reported(text: str, expected: str) -> None:
    [message] = warnings_for(text)

    assert expected in message


@pytest.mark.parametrize(
    "text",
    [
        DEFAULT,
        pump("alarms: {level: {above: 8}}, ignore: {level: {above: 9}}") + "alarm_file: alarms",
        pump("groups: {g: {every: 10 min}}, close_after: 5"),
        pump("groups: {g: {every: 10 min, repeat: 10 min}}"),
        pump("groups: {g: {every: 5, repeat: 1, log: false}}"),
        pump("writes: {speed: {for: 60, safe: 0, repeats: true}}"),
        pump("writes: {speed: &rule {max_per_day: 9, repeats: false}, timer: *rule}"),
        pump("writes: {speed: {for: 60, safe: 0, timer: timer}}"),
        pump("writes: {reset: {max_per_day: 9}}"),
        pump("single_writes: false, writes: {speed: {maximum: 9}, state: {}}"),
        pump("serve: [{listen: '127.0.0.1:5020', allow: [127.0.0.1]}]"),
        two_pumps("'tcp://h?timeout=1', connect_delay: 1", "'tcp://H:502'"),
        two_pumps(*["'tcp://h', serve: [{listen: '127.0.0.1:5020'}]"] * 2),
        pump("groups: {g: {dead_bands: {level: 1}}, h: {names: [speed]}}"),
        pump("groups: {g: {names: [total]}}, ignore: {level: {above: 8}}"),
        pump() + CLUSTER % "tls: {certificate: secret, ca_file: secret}",
        pump("writes: {speed: {}}") + MQTT % "",
        pump("writes: {speed: {}}") + MQTT % ", home_assistant: true, writes: false",
        pump("serve: [{listen: '[::]:80', allow: ['::1']}]") + "health: 127.0.0.1:80",
        pump() + "health: 127.0.0.1:0\npage: 127.0.0.1:0",
        pump() + "health: 127.0.0.1:80\npage: 127.0.0.2:80",
        pump() + "disk_buffer: {size: 1 GB}\n" + MQTT % "",
        pump() + "disk_buffer: {rate: 5}\notlp: {}",
        pump() + "catalogs: [gateway]\nhandlers: [{id: a, events: gateway.*, handler: 'os:stat'}]",
    ],
)
def test_effective_combination_is_not_reported(text: str) -> None:
    assert warnings_for(text) == []


class LookupCodec:
    """A codec that fails unexpectedly on a register that holds 0."""

    def decode(self, value: int) -> str:
        return {1: "low", 2: "high"}[value]

    def encode(self, value: str) -> int:
        return {"low": 1, "high": 2}[value]


class Fan(Schema):
    level = holding_register(0, LookupCodec(), mode="rw")


def test_custom_codec_that_fails_on_zeros_is_not_reported() -> None:
    assert warnings_for(pump("writes: {level: {}}", f"'{__name__}:Fan'")) == []


@pytest.mark.medium
@virtual_time
async def test_gateway_logs_warnings_at_startup(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with run_gateway(tmp_path, {"devices": {}, "catalogs": ["gateway"]}):
        assert "`catalogs` has no effect" in caplog.text


@pytest.mark.medium
@pytest.mark.parametrize(("settings", "count"), [({}, 1), ({"repeats": False}, 0)])
@virtual_time
async def test_first_skipped_write_is_logged_unless_the_rule_specifies_repeats(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, settings: dict[str, bool], count: int
) -> None:
    schema = "holding_registers: {limit: {address: 0, mode: rw}}"
    writes = {"limit": {"for": 600, "safe": 6, **settings}}
    async with gateway_with_device(tmp_path, schema, writes=writes) as (gateway, device):
        await gateway.write("pump", limit=10)
        assert "skipped" not in caplog.text
        for _ in range(3):
            await asyncio.sleep(15)
            await gateway.write("pump", limit=10)

        assert device.written == [("limit", 10)]
    assert caplog.text.count("skipped a write of limit of pump") == count
