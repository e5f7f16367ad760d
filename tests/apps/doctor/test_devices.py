# SPDX-License-Identifier: Apache-2.0
"""The doctor reads a gateway's devices, or relies on the running gateway's report."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.doctor import Finding, examine
from heliograph.apps.doctor._device_checks import check_devices
from heliograph.apps.doctor._running_gateway import GatewayStatus
from heliograph.apps.gateway import load
from heliograph.modboss.profiles import profile
from heliograph.modboss.virtual import Delay, Refuse, Silence, VirtualDevice, VirtualServer
from tests.apps.doctor.support import (
    boiler_at,
    diagnose,
    fake_gateway,
    http_server,
    write_config,
)
from tests.apps.gateway.fleet import Fleet
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import virtual_time
from tests.support.waiting import wait_until


@pytest.fixture
def boiler() -> VirtualDevice:
    return VirtualDevice(raw={"coil": {0: 1}})


@pytest.fixture
def boiler_url(boiler: VirtualDevice) -> Iterator[str]:
    with VirtualServer(boiler) as server:
        yield server.url


async def check_boiler(directory: Path, address: str, *, timeout_s: float) -> Finding:
    """Check one device on the running event loop, which `diagnose` can't do."""
    config = load(write_config(directory, devices=boiler_at(address, attempts=1)))
    (finding,) = await check_devices(config, GatewayStatus(), asyncio.Semaphore(), timeout_s)
    return finding


class TestDirectRead:
    @pytest.mark.medium
    def test_key_password_is_redacted(self, tmp_path: Path) -> None:
        address = f"tls://127.0.0.1:{free_port()}"

        (finding,) = diagnose(
            tmp_path, "device", devices=boiler_at(f"{address}?password=hunter2", attempts=1)
        )

        assert finding.subject == f"boiler at {address}?password=***"
        assert "hunter2" not in str(finding)

    def test_responding_device_is_read_once(self, tmp_path: Path, boiler, boiler_url) -> None:
        (finding,) = diagnose(tmp_path, "device", devices=boiler_at(boiler_url))

        assert finding.status == "ok"
        assert finding.text.startswith("returned 1 value in ")
        assert finding.text.endswith("; no plausibility check applies")
        assert len(boiler.requests) == 1

    @pytest.mark.medium
    def test_implausible_value_fails(self, tmp_path: Path) -> None:
        values = {"active_power": 1200, "voltage": 230, "current": 6, "frequency": 500}
        with VirtualServer(VirtualDevice(profile("eastron/sdm120").schema, values)) as server:
            devices = {"meter": {"address": server.url, "schema": "eastron/sdm120"}}
            (finding,) = diagnose(tmp_path, "device", devices=devices)

        assert (finding.status, finding.text.partition(":")[0]) == ("failed", "frequency is 500 Hz")
        assert "device file" in finding.fix

    def test_configured_timeout_is_not_shortened(self, tmp_path: Path, boiler, boiler_url) -> None:
        devices = boiler_at(boiler_url, timeout=WAIT_TIMEOUT_S)
        with boiler.inject(Delay(0.02)):
            (finding,) = diagnose(tmp_path, "device", devices=devices, timeout=0.001)

        assert finding.status == "ok"

    @pytest.mark.medium
    def test_connect_delay_of_any_device_at_the_address_applies(
        self, tmp_path: Path, boiler_url
    ) -> None:
        first = boiler_at(boiler_url, connect_delay=0.2, schema="./boiler.yaml")["boiler"]

        _, finding = diagnose(tmp_path, "device", devices={"first": first, **boiler_at(boiler_url)})

        assert finding.subject.startswith("boiler")
        assert int(finding.text.split()[4]) >= 190  # the duration in milliseconds

    @pytest.mark.parametrize(("on_refusal", "status"), [("split", "absent"), ("raise", "failed")])
    def test_device_that_rejects_a_later_value_is_not_ok(
        self, tmp_path: Path, boiler_url, on_refusal, status
    ) -> None:
        (tmp_path / "boiler.yaml").write_text("coils: {pump: 0, fan: 9}")

        (finding,) = diagnose(
            tmp_path, "device", devices=boiler_at(boiler_url, on_refusal=on_refusal)
        )

        assert (finding.status, finding.checked) == (status, status == "failed")
        assert "illegal data address" in finding.text.replace("_", " ")

    @pytest.mark.medium
    @virtual_time
    async def test_unresponsive_device_fails(self, tmp_path: Path, boiler) -> None:
        async with VirtualServer(boiler) as server:
            with boiler.inject(Silence()):
                finding = await check_boiler(tmp_path, server.url, timeout_s=0.3)

        assert (finding.status, finding.text) == ("failed", "no response within 0.3 s")
        assert "unit ID" in finding.fix

    @virtual_time
    async def test_gateway_exception_does_not_blame_the_device_file(
        self, tmp_path: Path, boiler
    ) -> None:
        async with VirtualServer(boiler) as server:
            with boiler.inject(Refuse(10)):
                finding = await check_boiler(tmp_path, server.url, timeout_s=1)

        assert finding.status == "failed"
        assert "behind that gateway" in finding.fix

    @pytest.mark.parametrize(("wrong", "right"), [("tcp", "rtu+tcp"), ("rtu+tcp", "tcp")])
    @virtual_time
    async def test_wrong_framing_is_identified(
        self, tmp_path: Path, boiler, wrong: str, right: Any
    ) -> None:
        async with VirtualServer(boiler, over=right) as server:
            address = f"127.0.0.1:{server.port}"
            finding = await check_boiler(tmp_path, f"{wrong}://{address}", timeout_s=1)

        assert finding.status == "failed"
        assert finding.text == f"responds to {right}://, not to {wrong}://"
        assert finding.fix == f"write its address as {right}://{address}"
        assert {request.function for request in boiler.requests} == {1}

    def test_refused_connection_does_not_blame_the_unit_id(self, tmp_path: Path) -> None:
        devices = boiler_at(f"tcp://127.0.0.1:{free_port()}", attempts=1)

        (finding,) = diagnose(tmp_path, "device", devices=devices)

        assert finding.status == "failed"
        assert "no connection" in finding.text
        assert "unit ID" not in finding.fix

    def test_unreachable_device_is_unchecked_during_silent_hours(self, tmp_path: Path) -> None:
        all_day = ["00:00-13:00", "12:00-01:00"]
        devices = boiler_at(f"tcp://127.0.0.1:{free_port()}", attempts=1, silent_hours=all_day)

        (finding,) = diagnose(tmp_path, "device", devices=devices)

        assert (finding.status, finding.checked) == ("absent", False)

    @pytest.mark.medium
    def test_conflicting_connection_settings_are_reported_once(
        self, tmp_path: Path, boiler_url
    ) -> None:
        first = boiler_at(f"rtu+{boiler_url}", attempts=1, timeout=0.05, unit=2)["boiler"]
        devices = {"first": first, **boiler_at(boiler_url)}

        (warning,) = diagnose(tmp_path, "setting", devices=devices)
        _, finding = diagnose(tmp_path, "device", devices=devices)

        assert "share one connection" in warning.text
        assert finding.status == "ok"

    def test_device_without_values_is_unchecked_during_silent_hours(self, tmp_path: Path) -> None:
        (tmp_path / "boiler.yaml").write_text("input_registers: {on: {address: 0, codec: boolean}}")
        with VirtualServer(VirtualDevice(raw={"input_register": {0: 5}})) as server:
            devices = boiler_at(server.url, silent_hours="00:00-24:00")
            (finding,) = diagnose(tmp_path, "device", devices=devices)

        assert (finding.status, finding.checked) == ("absent", False)

    def test_write_only_device_is_unchecked(self, tmp_path: Path, boiler_url) -> None:
        (tmp_path / "boiler.yaml").write_text("coils: {reset: {address: 7, mode: w}}")

        (finding,) = diagnose(tmp_path, "device", devices=boiler_at(boiler_url))

        assert (finding.status, finding.checked) == ("absent", False)


READING = {"devices": {"boiler": {"gateway": "g1", "state": "ok"}}}


class TestRunningGateway:
    @pytest.mark.thorough
    def test_devices_of_a_running_gateway_are_not_read(self, tmp_path: Path) -> None:
        with Fleet(tmp_path, devices=1) as fleet:
            once = {
                "groups": {"default": {"every": 3600}},
                "attempts": 1,
                "timeout": WAIT_TIMEOUT_S,
            }
            serve = [{"listen": f"127.0.0.1:{free_port()}"}]
            name = "g1@127.0.0.1"
            document = {
                "devices": {
                    **boiler_at(fleet.servers["boiler"].url, serve=serve, **once),
                    "dead": boiler_at(f"tcp://127.0.0.1:{free_port()}", **once)["boiler"],
                },
                "health": f"127.0.0.1:{fleet.health_ports[name]}",
            }
            fleet.start_gateway(name, document).wait_for_event("gateway.device.failing")
            wait_until(lambda: fleet.get(name, "/readyz")[1]["devices"]["boiler"]["state"] == "ok")

            findings = list(examine(tmp_path / "g1.yaml", timeout=WAIT_TIMEOUT_S))

            boiler, dead = [finding for finding in findings if finding.topic == "device"]
            assert (boiler.status, dead.status) == ("ok", "failed")
            assert "gets no values: " in dead.text
            assert [finding.status for finding in findings if finding.topic == "port"] == ["ok"] * 2
            assert len(fleet.devices["boiler"].requests) == 1  # from the gateway

    def test_edited_address_is_read_directly(self, tmp_path: Path, boiler_url) -> None:
        with fake_gateway(tmp_path, READING, devices=boiler_at(boiler_url)) as sections:
            sections["devices"] = boiler_at(f"tcp://127.0.0.1:{free_port()}", attempts=1)
            (finding,) = diagnose(tmp_path, "device", **sections)

        assert finding.status == "failed"
        assert "no connection" in finding.text

    @pytest.mark.parametrize("edit", ["unit", "close_after", "framing", "device file", "name"])
    def test_edited_device_at_an_address_in_use_is_unchecked(
        self, tmp_path: Path, boiler, boiler_url, edit: str
    ) -> None:
        with fake_gateway(tmp_path, READING, devices=boiler_at(boiler_url)) as sections:
            entry = sections["devices"]["boiler"]
            if edit in {"unit", "close_after"}:
                entry[edit] = 2
            elif edit == "framing":
                entry["address"] = f"rtu+{boiler_url}"
            elif edit == "device file":
                (tmp_path / "boiler.yaml").write_text("coils: {pump: 5}")
            else:
                sections["devices"] = {"heater": entry}
            (finding,) = diagnose(tmp_path, "device", **sections)

        assert (finding.status, finding.checked) == ("absent", False)
        assert not boiler.requests

    @pytest.mark.parametrize(
        ("report", "differences", "expected"),
        [
            ({"gateway": "g1", "state": "ok"}, {}, "ok"),
            (
                {"gateway": "g1", "state": "ok", "missing": {"pump": {"reason": "NaN"}}},
                {},
                "absent",
            ),
            ({"gateway": "g1", "state": "ok", "doubts": {"pump": "is stuck"}}, {}, "failed"),
            ({"gateway": "g1", "state": "starting"}, {}, "absent"),
            ({"gateway": "g1", "state": "silent"}, {}, "absent"),
            ({"gateway": "g2"}, {}, "absent"),
            ({"gateway": None}, {}, "absent"),
            ({"gateway": None}, {"g2": ["boiler"]}, "failed"),
        ],
    )
    def test_result_follows_the_reported_state(
        self, tmp_path: Path, boiler_url, report, differences, expected
    ) -> None:
        status = {"devices": {"boiler": report}, "differences": differences}
        with fake_gateway(tmp_path, status, devices=boiler_at(boiler_url)) as sections:
            (finding,) = diagnose(tmp_path, "device", **sections)

        assert (finding.status, finding.checked) == (expected, expected != "absent")

    @pytest.mark.parametrize(
        "body", [b"<h1>Welcome</h1>", b"[]", b'{"devices": [1]}', b'{"export": 1}']
    )
    def test_other_server_on_the_health_port_is_ignored(
        self, tmp_path: Path, boiler_url, body: bytes
    ) -> None:
        with http_server(body) as address:
            (finding,) = diagnose(tmp_path, "device", devices=boiler_at(boiler_url), health=address)

        assert finding.text.startswith("returned 1 value")
