# SPDX-License-Identifier: Apache-2.0
"""Common tasks that must work on Linux, macOS and Windows (see `.ci/windows-tests`)."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from heliograph import Telemetry
from heliograph.handlers import Console, JsonLines
from heliograph.modboss import Device
from heliograph.modboss.sample import Boiler
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from heliograph.process import memory

SALE = """
import heliograph
from heliograph import otel

with otel.configure(service_name="till"), heliograph.span("till.sale", {"country": "de"}):
    pass
"""
PAGE = """
import asyncio
from urllib.request import Request, urlopen
import heliograph
from heliograph import otel, web
from heliograph.web._page.generated_token import load_token
from heliograph.apps._http.asgi_server import HttpServer

async def main():
    async with HttpServer(web.asgi(page=True), "127.0.0.1", 0) as server:
        def get(path):
            headers = {"Authorization": f"Bearer {load_token('till').value}"}
            request = Request(f"http://127.0.0.1:{server.port}/{path}", headers=headers)
            with urlopen(request) as response:
                return response.read().decode()

        assert "<html" in await asyncio.to_thread(get, "")
        with heliograph.span("till.sale", {"town": "Łódź"}):
            pass
        while "till.sale" not in await asyncio.to_thread(get, "latest"):
            await asyncio.sleep(0.05)
        print("shown")

otel.configure("none", service_name="till")
asyncio.run(asyncio.wait_for(main(), 200))
"""
SERVE = """
from urllib.request import urlopen
from heliograph import otel, web

otel.configure("none", service_name="till")
server = web.serve(0)
with urlopen(f"http://127.0.0.1:{server.port}/metrics") as response:
    assert b"till" in response.read()
try:
    web.serve(server.port)
except OSError:
    print("conflict")
server.shutdown()
web.serve(server.port)
"""
# Windows' usual encoding lacks the letter Ł.
CATALOG = """
catalog: till
version: 1.0.0
brief: A till in Łódź
fields: {from: shared/common.yaml}
spans: {till.sale: {brief: A sale, metadata: [town]}}
events: {till.opened: {brief: It is open}}
metrics:
  till.sales: {brief: Sales, instrument: counter, event: till.sale.stop, alert: {above: 9}}
"""
COMMON = """
catalog: common
version: 1.0.0
brief: Shared fields
fields: {town: {type: string, brief: Where, values: [Łódź]}}
"""
PROJECT = """
[[tool.heliograph.catalogs]]
catalog = "till.yaml"
python = "events.py"
standalone = "own/events.py"
markdown = "made/events.md"
grafana = "made/till.json"
alerts = "made/alerts.yaml"
weaver = "registry"
"""
SALE_BY_MODULE = """
from heliograph import otel
from own.events import OPENED, SALE

with otel.configure(service_name="till"), SALE(town="Łódź"):
    OPENED.execute({})
"""


def python(directory: Path, *arguments: str) -> str:
    return subprocess.check_output([sys.executable, *arguments], cwd=directory, text=True)


@pytest.mark.medium
def test_events_are_printed_and_written_to_rotating_files(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    telemetry = Telemetry()
    telemetry.attach("console", "till.sale", Console())
    with JsonLines(tmp_path / "events", max_bytes=16_384) as lines:
        telemetry.attach("lines", "till.sale", lines)
        for amount in range(300):
            telemetry.execute("till.sale", {"amount": amount})
    assert "amount=299" in "".join(capsys.readouterr())
    files = sorted(tmp_path.iterdir(), reverse=True)  # events.2, events.1, events
    written = [json.loads(line) for file in files for line in file.read_text().splitlines()]
    assert len(files) == 3
    assert [event["measurements"]["amount"] for event in written] == list(range(300))


@pytest.mark.medium
def test_catalog_draft_and_collect_commands_run(tmp_path: Path) -> None:
    (tmp_path / "till.py").write_text(SALE)
    python(tmp_path, "-m", "heliograph", "catalog", "draft", "till.py")
    assert list(tmp_path.glob("*.yaml"))
    receive = ("-m", "heliograph", "collect", "--http", "127.0.0.1:0", "--grpc", "off", "--")
    assert "till.sale" in python(tmp_path, *receive, sys.executable, "till.py")


@pytest.mark.medium
def test_generated_module_exports_each_signal_of_its_catalog(tmp_path: Path) -> None:
    (tmp_path / "shared").mkdir()
    files = {"till.yaml": CATALOG, "shared/common.yaml": COMMON, "pyproject.toml": PROJECT}
    for name, text in {**files, "till.py": SALE_BY_MODULE}.items():
        (tmp_path / name).write_text(text, "utf-8")

    python(tmp_path, "-m", "heliograph", "catalog", "generate")
    options = ("--catalog", "till.yaml", "--strict", "--coverage", "--grpc", "off", "--json")
    output = python(
        tmp_path, "-m", "heliograph", "collect", *options, "--", sys.executable, "till.py"
    )

    assert "Łódź" in (tmp_path / "made/events.md").read_text("utf-8")
    report = json.loads(output.splitlines()[-1])
    received = {signal["name"] for signal in report["signals"] if signal["count"]}
    assert (report["result"], received) == ("passed", {"till.sale", "till.opened", "till.sales"})


@pytest.mark.medium
def test_live_page_shows_a_span(tmp_path: Path) -> None:
    (tmp_path / "till.py").write_text(PAGE, "utf-8")
    assert python(tmp_path, "till.py") == "shown\n"


@pytest.mark.medium
def test_metrics_are_served_on_an_exclusive_port(tmp_path: Path) -> None:
    (tmp_path / "till.py").write_text(SERVE)
    assert python(tmp_path, "till.py") == "conflict\n"


def test_virtual_device_can_be_read() -> None:
    with (
        VirtualServer(VirtualDevice(Boiler, {"flow_temp": 55.5})) as server,
        Device(Boiler, server.transport) as device,
    ):
        assert device.read("flow_temp") == 55.5


def test_process_memory_usage_is_plausible() -> None:
    assert 10**6 < memory()["rss"] < 10**10
