# SPDX-License-Identifier: Apache-2.0
"""What a gateway has to reach, looked for on real sockets, and the command that tells of it."""

from __future__ import annotations

import errno
import json
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from queue import Queue
from threading import Event, Thread
from types import SimpleNamespace
from typing import Any, ClassVar, cast

import anyio
import anyio.to_thread
import pytest
import trustme

from heliograph.apps.collect import Batch, Receiver
from heliograph.apps.doctor import Finding, device_checks, examine, gateway_checks
from heliograph.apps.gateway import load
from heliograph.cli import ExitCode
from heliograph.modboss import Schema
from heliograph.modboss.profiles import profile
from heliograph.modboss.virtual import Delay, Silence, VirtualDevice, VirtualServer
from heliograph.partisan import Node
from heliograph.partisan.addresses import parse_address
from heliograph.store import DiskBuffer, Store
from tests.apps.gateway.fleet import Fleet
from tests.support.cli import RunCli, run_cli, run_cli_json, workdir
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import virtual_time
from tests.support.waiting import wait_until

__all__ = ["run_cli", "run_cli_json", "workdir"]

BOILER = "schema: Boiler\ncoils: {reset: {address: 7, mode: w}, pump: 0}\n"


@pytest.fixture
def boiler(tmp_path: Path) -> Iterator[tuple[VirtualDevice, str]]:
    (tmp_path / "boiler.yaml").write_text(BOILER)
    device = VirtualDevice(Schema.from_file(tmp_path / "boiler.yaml"), {"pump": True})
    with VirtualServer(device) as server:
        yield device, server.url


@contextmanager
def running(name: str) -> Iterator[int]:
    """A node in a thread of its own; gives its port."""

    async def run() -> None:
        async with Node(name) as node:
            found.put(parse_address(node.listen_addrs[0])[1])
            await anyio.to_thread.run_sync(done.wait)

    found: Queue[int] = Queue()
    done = Event()
    thread = Thread(target=anyio.run, args=(run,))
    thread.start()
    try:
        yield found.get(timeout=WAIT_TIMEOUT_S)
    finally:
        done.set()
        thread.join()


Look = Callable[..., dict[str, Finding]]


@pytest.fixture
def look(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Look:
    """Examine a gateway's file of these sections; by topic, what was found last."""
    for name in ("OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_HEADERS"):
        monkeypatch.delenv(name, raising=False)
    # Scanning the installed packages is slow, and `TestCommand` already covers it.
    monkeypatch.setattr("heliograph.apps.doctor.examination._check_libraries", list)

    def look(*, timeout: float = WAIT_TIMEOUT_S, **sections: Any) -> dict[str, Finding]:
        file = tmp_path / "gateway.yaml"
        file.write_text(json.dumps({"devices": {}, **sections}))
        return {each.topic: each for each in examine(file, timeout=timeout)}

    return look


def device(address: str) -> dict[str, Any]:
    return {"boiler": {"address": address, "schema": "boiler.yaml"}}


async def check_boiler(directory: Path, address: str, *, timeout_s: float) -> Finding:
    """Check one device on the running event loop, which `examine` can't do."""
    (directory / "boiler.yaml").write_text(BOILER)
    entry = {**device(address)["boiler"], "attempts": 1}
    file = directory / "gateway.yaml"
    file.write_text(json.dumps({"devices": {"boiler": entry}}))
    findings = await gateway_checks.check_connectivity(load(file), timeout_s)
    (finding,) = [finding for finding in findings if finding.topic == "device"]
    return finding


class TestDevices:
    @pytest.mark.medium
    def test_key_password_is_redacted(self, look: Look, tmp_path: Path) -> None:
        (tmp_path / "boiler.yaml").write_text(BOILER)
        address = f"tls://127.0.0.1:{free_port()}"

        found = look(devices=device(f"{address}?password=hunter2"))["device"]

        assert found.subject == f"boiler at {address}?password=***"
        assert "hunter2" not in str(found)

    @pytest.mark.medium
    def test_responding_device(self, look: Look, boiler: tuple[VirtualDevice, str]) -> None:
        virtual, url = boiler

        found = look(devices=device(url))["device"]

        assert found.status == "ok"
        assert found.text.startswith("returned 1 value in ")
        assert found.text.endswith("; no plausibility check applies")
        assert len(virtual.requests) == 1

    @pytest.mark.medium
    def test_device_with_a_wrong_device_file(self, look: Look) -> None:
        meter = profile("eastron/sdm120").schema
        values = {"active_power": 1200, "voltage": 230, "current": 6, "frequency": 500}
        with VirtualServer(VirtualDevice(meter, values)) as server:
            devices = {"meter": {"address": server.url, "schema": "eastron/sdm120"}}
            found = look(devices=devices)["device"]

        assert (found.status, found.text.partition(":")[0]) == ("failed", "frequency is 500 Hz")
        assert "device file" in found.fix

    @pytest.mark.medium
    def test_slow_device_is_checked_with_its_own_timeout(self, look: Look) -> None:
        meter = VirtualDevice(profile("eastron/sdm120").schema, {"voltage": 230, "frequency": 500})
        with VirtualServer(meter) as server, meter.inject(Delay(0.02)):
            entry = {"address": server.url, "schema": "eastron/sdm120", "timeout": WAIT_TIMEOUT_S}
            found = look(devices={"meter": entry}, timeout=0.001)["device"]

        assert (found.status, found.text.partition(":")[0]) == ("failed", "frequency is 500 Hz")

    @pytest.mark.medium
    def test_connect_delay_of_any_device_at_the_address_applies(self, look: Look, boiler) -> None:
        devices = {
            "first": {**device(boiler[1])["boiler"], "connect_delay": 0.2},
            **device(boiler[1]),
        }

        found = look(devices=devices)["device"]

        assert found.subject.startswith("boiler")
        assert int(found.text.split()[4]) >= 190  # the duration in milliseconds

    @pytest.mark.medium
    @pytest.mark.parametrize(("on_refusal", "status"), [("split", "absent"), ("raise", "failed")])
    def test_device_that_rejects_a_later_value_is_not_ok(
        self, run_cli: RunCli, tmp_path: Path, on_refusal, status
    ) -> None:
        (tmp_path / "boiler.yaml").write_text("coils: {pump: 0, fan: 9}")
        with VirtualServer(VirtualDevice(raw={"coil": {0: 1}})) as server:
            entry = {**device(server.url)["boiler"], "on_refusal": on_refusal}
            (tmp_path / "gateway.yaml").write_text(json.dumps({"devices": {"boiler": entry}}))
            result = run_cli("doctor", str(tmp_path / "gateway.yaml"))

        (row,) = [each for each in result.stdout.splitlines() if "boiler at" in each]
        assert row.startswith("-" if status == "absent" else "FAILED")
        assert "illegal data address" in row.replace("_", " ")
        assert ("0 errors; 1 device not fully checked" in result.stderr) == (status == "absent")

    @virtual_time
    async def test_unresponsive_device(self, tmp_path: Path) -> None:
        virtual = VirtualDevice(raw={"coil": {0: 1}})
        async with VirtualServer(virtual) as server:
            with virtual.inject(Silence()):
                found = await check_boiler(tmp_path, server.url, timeout_s=0.3)

        assert (found.status, found.text) == ("failed", "no response within 0.3 s")
        assert "unit ID" in found.fix

    @pytest.mark.parametrize(("wrong", "right"), [("tcp", "rtu+tcp"), ("rtu+tcp", "tcp")])
    @virtual_time
    async def test_a_serial_server_that_is_taken_for_another_kind(
        self, tmp_path: Path, wrong: str, right: Any
    ) -> None:
        virtual = VirtualDevice(raw={"coil": {0: 1}})
        async with VirtualServer(virtual, over=right) as server:
            address = f"127.0.0.1:{server.port}"
            found = await check_boiler(tmp_path, f"{wrong}://{address}", timeout_s=1)

        assert found.status == "failed"
        assert found.text == f"responds to {right}://, not to {wrong}://"
        assert found.fix == f"write its address as {right}://{address}"
        assert {request.function for request in virtual.requests} == {1}

    @pytest.mark.medium
    def test_unreachable_device(self, look: Look, boiler: tuple[VirtualDevice, str]) -> None:
        found = look(devices=device(f"tcp://127.0.0.1:{free_port()}"))["device"]

        assert found.status == "failed"
        assert "no connection" in found.text
        assert found.fix

    @pytest.mark.medium
    def test_write_only_device(self, look: Look, tmp_path: Path) -> None:
        (tmp_path / "boiler.yaml").write_text("coils: {reset: {address: 7, mode: w}}")

        found = look(devices=device("tcp://127.0.0.1:1"))["device"]

        assert (found.status, found.text) == ("absent", "not checked, because no value is readable")

    @pytest.mark.thorough
    def test_devices_of_a_running_gateway_are_not_read(self, tmp_path: Path) -> None:
        with Fleet(tmp_path, devices=1) as fleet:
            once = {
                "schema": "boiler.yaml",
                "groups": {"default": {"every": 3600}},
                "attempts": 1,
                "timeout": WAIT_TIMEOUT_S,
            }
            away = f"tcp://127.0.0.1:{free_port()}"
            at = f"127.0.0.1:{free_port()}"
            serve = {"serve": [{"listen": at}]}
            name = "g1@127.0.0.1"
            document = {
                "devices": {
                    "boiler": {"address": fleet.servers["boiler"].url, **once, **serve},
                    "away": {"address": away, **once},
                },
                "health": f"127.0.0.1:{fleet.health_ports[name]}",
            }
            fleet.start_gateway(name, document).wait_for_event("gateway.device.failing")
            wait_until(lambda: fleet.get(name, "/readyz")[1]["devices"]["boiler"]["state"] == "ok")

            report = examine(tmp_path / "g1.yaml", timeout=WAIT_TIMEOUT_S)
            findings = [finding for finding in report if finding.topic == "device"]

            assert {each.subject.split()[0]: each.status for each in findings} == {
                "boiler": "ok",
                "away": "failed",
            }
            assert "gets no values: " in findings[1].text
            assert findings[0].text.endswith(f"other clients reach it at {at}")
            assert len(fleet.devices["boiler"].requests) == 1  # the gateway's own

    def test_other_programs_reach_one_only_at_the_gateway_that_reads_it(self) -> None:
        serve = [SimpleNamespace(listen="127.0.0.1:5020")]
        boiler = cast(Any, SimpleNamespace(address="tcp://127.0.0.1:1502", serve=serve))
        states = {"own": {"gateway": "g1", "state": "ok"}, "other": {"gateway": "g2"}}
        own, other = device_checks.device_findings(dict.fromkeys(states, boiler), states)
        assert own.text == "g1 is running and reads it; other clients reach it at 127.0.0.1:5020"
        assert (other.status, other.text) == ("absent", "not checked, because g2 reads it")

    @pytest.mark.parametrize("state", ["starting", "silent"])
    def test_device_without_a_response_yet_is_not_ok(self, state) -> None:
        boiler = cast(Any, SimpleNamespace(address="tcp://127.0.0.1:1502"))
        states = {"boiler": {"gateway": "g1", "state": state}}
        (found,) = device_checks.device_findings({"boiler": boiler}, states)
        assert found.status == "absent"


class TestCollector:
    @pytest.mark.medium
    def test_collector_that_accepts_all_signals(self, look: Look) -> None:
        arrived: list[Batch] = []
        with Receiver(arrived.append) as receiver:
            found = look(otlp={"endpoint": f"http://{receiver.http}"})["collector"]

        assert found.status == "ok"
        assert found.text.startswith("accepted logs in ")
        assert [batch for batch in arrived if batch.spans or batch.metrics or batch.logs] == []

    @pytest.mark.medium
    def test_none_at_all(self, look: Look) -> None:
        found = look(otlp={"endpoint": f"http://127.0.0.1:{free_port()}"})["collector"]

        assert found.status == "failed"
        assert found.text.startswith("logs: ")
        assert "start the collector" in found.fix

    @pytest.mark.medium
    @pytest.mark.parametrize(
        ("status", "text", "fix"),
        [
            (401, "logs: HTTP status 401 Unauthorized", "set credentials"),
            (200, "logs: the response is a web page", "correct otlp.endpoint"),
        ],
    )
    def test_collector_that_rejects_all_signals(
        self, look: Look, status: int, text: str, fix: str
    ) -> None:
        class Refusing(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                self.rfile.read(int(self.headers["Content-Length"]))
                self.send_response(status)
                self.send_header("Content-Type", "text/html; charset=utf-8")
                self.send_header("Content-Length", "16")
                self.end_headers()
                self.wfile.write(b"<h1>Welcome</h1>")

            def log_message(self, *args: Any) -> None:
                pass

        with HTTPServer(("127.0.0.1", 0), Refusing) as server:
            thread = Thread(target=server.serve_forever, args=(0.01,))
            thread.start()
            found = look(otlp={"endpoint": f"http://127.0.0.1:{server.server_port}"})["collector"]
            server.shutdown()
            thread.join()

        assert (found.status, found.text) == ("failed", text)
        assert found.fix.startswith(fix)

    @pytest.mark.medium
    def test_disabled_export_is_not_an_error(self, look: Look) -> None:
        assert look()["collector"].status == "absent"


class TestCluster:
    def cluster(self, seed: int, **more: Any) -> dict[str, Any]:
        return {
            "name": "g1@127.0.0.1",
            "listen": f"127.0.0.1:{free_port()}",
            "seeds": {
                "g1@127.0.0.1": "127.0.0.1:1",
                "g2@127.0.0.1": f"127.0.0.1:{seed}",
            },
            **more,
        }

    @pytest.mark.medium
    def test_peers_and_ports(self, look: Look) -> None:
        with running("g2@127.0.0.1") as port:
            cluster = self.cluster(port)
            found = look(cluster=cluster)

            assert found["peer"].status == "ok"
            assert found["peer"].subject.startswith("g2@127.0.0.1 at 127.0.0.1:")
            assert found["port"].status == "ok"

            taken = look(cluster=cluster, health=f"127.0.0.1:{port}")["port"]
            assert (taken.status, taken.text) == ("absent", "is in use")
        gone = look(cluster=cluster)["peer"]
        assert gone.status == "failed"
        assert "start it" in gone.fix

    @pytest.mark.medium
    def test_a_peer_that_is_another_node(self, look: Look) -> None:
        with running("g3@127.0.0.1") as port:
            found = look(cluster=self.cluster(port))["peer"]

        assert (found.status, found.text) == ("failed", "g3@127.0.0.1 listens there")
        assert found.fix == "correct its name or its address in cluster.seeds"

    @pytest.mark.medium
    def test_a_peer_that_says_nothing(self, look: Look) -> None:
        with closing(socket.create_server(("127.0.0.1", 0))) as peer:
            found = look(cluster=self.cluster(peer.getsockname()[1]), timeout=0.1)["peer"]

        assert (found.status, found.text) == ("failed", "no response within 0.1 s")
        assert "what listens there" in found.fix

    @pytest.mark.medium
    def test_an_address_that_is_not_this_machines(self, look: Look) -> None:
        found = look(health="192.0.2.1:80")["port"]

        assert found.status == "failed"
        assert "use an address of this machine" in found.fix

    @pytest.mark.medium
    def test_a_peer_of_another_authority(self, look: Look, tmp_path: Path) -> None:
        ours, others = trustme.CA(), trustme.CA()
        issued = ours.issue_cert("g1@127.0.0.1")
        issued.private_key_and_cert_chain_pem.write_to_path(tmp_path / "g1.pem")
        ours.cert_pem.write_to_path(tmp_path / "ca.pem")
        import ssl

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        others.issue_cert("g2@127.0.0.1").configure_cert(context)
        tls = {"certificate": "g1.pem", "ca_file": "ca.pem"}

        def answer(listening: socket.socket) -> None:
            connection, _ = listening.accept()
            with connection, pytest.raises(OSError):  # noqa: PT011 - however it hangs up
                context.wrap_socket(connection, server_side=True)

        with socket.create_server(("127.0.0.1", 0)) as listening:
            thread = Thread(target=answer, args=(listening,))
            thread.start()
            found = look(cluster=self.cluster(listening.getsockname()[1], tls=tls))["peer"]
            thread.join()

        assert found.status == "failed"
        assert found.fix == "use certificates from the same CA on both sides"

    @pytest.mark.medium
    def test_certificates_that_are_not_there(self, look: Look, tmp_path: Path) -> None:
        ca = trustme.CA()
        issued = ca.issue_cert("g1@127.0.0.1")
        issued.private_key_and_cert_chain_pem.write_to_path(tmp_path / "g1.pem")
        tls = {"certificate": "g1.pem", "ca_file": "ca.pem"}

        missing = look(cluster=self.cluster(free_port(), tls=tls))
        (tmp_path / "ca.pem").write_text("junk")
        wrong = look(cluster=self.cluster(free_port(), tls=tls))
        ca.cert_pem.write_to_path(tmp_path / "ca.pem")
        right = look(cluster=self.cluster(free_port(), tls=tls))

        assert missing["certificate"].status == wrong["certificate"].status == "failed"
        assert missing["certificate"].subject == str(tmp_path / "ca.pem")
        assert missing["certificate"].text == "No such file or directory"
        assert "ca.pem: not certificates in PEM" in wrong["certificate"].text
        assert right["certificate"].status == "ok"
        # What the gateway itself lacks is no fault of the other one.
        assert all("start it" in each["peer"].fix for each in (missing, wrong, right))

    @pytest.mark.medium
    def test_a_folder_for_the_state(self, look: Look, tmp_path: Path) -> None:
        assert look(cluster=self.cluster(1, state="state"))["state"].status == "ok"

        found = look(cluster=self.cluster(1, state="missing/state"))["state"]
        assert (found.status, found.text) == ("failed", "cannot be written")
        assert str(tmp_path / "missing") in found.fix


class TestStore:
    OTLP: ClassVar[dict[str, str]] = {"endpoint": "http://127.0.0.1:9"}

    @pytest.mark.medium
    def test_a_folder_that_can_be_written(self, look: Look, tmp_path: Path) -> None:
        found = look(otlp=self.OTLP)["store"]

        assert (found.status, found.subject) == ("ok", str(tmp_path / "gateway.kept"))
        assert " free, buffer limit 2.0 GB" in found.text
        assert not (tmp_path / "gateway.kept").exists(), "it would belong to who looks"

    @pytest.mark.medium
    def test_buffer_path_that_is_a_file(self, look: Look, tmp_path: Path) -> None:
        (tmp_path / "taken").write_text("x")

        found = look(otlp=self.OTLP, disk_buffer={"directory": "taken"})["store"]

        assert (found.status, found.text) == ("failed", "cannot be written: Not a directory")
        assert "disk_buffer.directory" in found.fix

    @pytest.mark.medium
    def test_a_full_disk(self, look: Look, monkeypatch: pytest.MonkeyPatch) -> None:
        def full(workdir: Path) -> None:
            raise OSError(errno.ENOSPC, "No space left on device", str(workdir))

        monkeypatch.setattr(gateway_checks, "check_free_space", full)
        found = look(otlp=self.OTLP)["store"]

        assert (found.status, found.fix) == ("failed", "free disk space")
        assert "No space left on device" in found.text

    @pytest.mark.medium
    def test_none(self, look: Look) -> None:
        assert look(otlp=self.OTLP, disk_buffer=False)["store"].status == "absent"
        assert "store" not in look(), "nothing is exported"

    @pytest.mark.medium
    def test_old_backlog(self, look: Look, tmp_path: Path) -> None:
        store = Store(DiskBuffer(tmp_path / "gateway.kept"))
        store.put("metrics", b"request", 5000, time.time_ns() - 3600 * 10**9)
        store.close()

        found = look(otlp=self.OTLP)["store"]

        assert found.status == "failed"
        assert found.text.startswith("5,000 items of metrics are buffered, the oldest si")

    @pytest.mark.medium
    def test_status_of_a_running_gateway(self, look: Look, tmp_path: Path) -> None:
        state = {
            "devices": {},
            "troubles": [
                {"part": "state", "about": "/var/lib/plant/alarms", "failure": "Read-only"},
                {"part": "line", "about": "tcp://127.0.0.1:1502", "failure": "too slow; raise it"},
                {"part": "serve", "about": "127.0.0.1:5020", "failure": "address already in use"},
            ],
            "kept": {"folder": "/var/lib/plant", "problem": "cannot keep data: Read-only"},
            "export": {"metrics": {"dropped": {"store_full": 7, "too_old": 0}}},
        }

        class Gateway(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response(200)
                self.end_headers()
                self.wfile.write(json.dumps(state).encode())

            def log_message(self, *_: Any) -> None:
                """Say nothing."""

        with HTTPServer(("127.0.0.1", 0), Gateway) as server:
            Thread(target=server.serve_forever, daemon=True).start()
            line = look(otlp=self.OTLP, health=f"127.0.0.1:{server.server_port}")["device"]
            every = [*examine(tmp_path / "gateway.yaml")]
            found = [each for each in every if each.topic == "store"]
            server.shutdown()

        assert line == Finding("device", "tcp://127.0.0.1:1502", "failed", "too slow", "raise it")
        taken = [each.text for each in every if each.subject == "127.0.0.1:5020"]
        assert taken == ["address already in use"]
        assert {(each.subject, each.status) for each in found} == {("/var/lib/plant", "failed")}
        assert [each.text for each in found] == [
            "the running gateway cannot keep data: Read-only",
            "7 items of metrics were dropped since the gateway started: store_full",
        ]


class TestCommand:
    @pytest.mark.medium
    def test_without_a_file_it_looks_at_what_is_installed(
        self, run_cli: RunCli, run_cli_json: Callable[..., Any]
    ) -> None:
        result = run_cli("doctor")

        assert result.exit_code == ExitCode.OK
        assert result.stderr == "OK\n"
        assert "ok\textra\tcatalog\tcomplete" in result.stdout.splitlines()
        document = run_cli_json("doctor")
        assert document["failed"] == 0
        topics = {each["topic"] for each in document["findings"]}
        assert topics == {"python", "package", "extra", "library"}
        (celery,) = [each for each in document["findings"] if each["subject"] == "celery"]
        assert "opentelemetry-instrumentation-celery" in celery["mend"]

    @pytest.mark.medium
    def test_failure_is_printed_with_its_fix(
        self, run_cli: RunCli, run_cli_json: Callable[..., Any], workdir: Path
    ) -> None:
        (workdir / "gateway.yaml").write_text("devices: {}\nhelth: '127.0.0.1:8080'\n")

        result = run_cli("doctor", "gateway.yaml")

        assert result.exit_code == ExitCode.FINDINGS
        assert result.stderr == "1 error\n"
        [line] = [line for line in result.stdout.splitlines() if line.startswith("FAILED")]
        assert "gateway.yaml:2:1: unknown key 'helth'" in line
        assert line.endswith("; correct the file")
        assert run_cli_json("doctor", "gateway.yaml", code=1)["failed"] == 1

    @pytest.mark.medium
    def test_a_file_that_is_not_there(self, run_cli: RunCli) -> None:
        result = run_cli("doctor", "nowhere.yaml")

        assert result.exit_code == ExitCode.UNREACHABLE
        assert "no such file" in result.stdout
