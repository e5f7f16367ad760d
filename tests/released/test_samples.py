# SPDX-License-Identifier: Apache-2.0
"""The archived samples of each release still open, with all of their data."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.otel.receiver import FarSide
from tests.released.releases import HERE
from tests.released.samples import PARCELS
from tests.test_examples import run

pytestmark = pytest.mark.slow

ARCHIVES = sorted(HERE.glob("*/written/samples.tar.gz"))


@pytest.fixture(params=ARCHIVES, ids=[each.parents[1].name for each in ARCHIVES])
def samples(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    subprocess.run(["tar", "-xzf", request.param], cwd=tmp_path, check=True)
    return tmp_path


def test_disk_buffer_is_delivered(samples: Path) -> None:
    with FarSide() as far:
        run("-m", "heliograph", "buffer", "send", "buffer", far.http, cwd=samples)

        assert [span.name for span in far.spans] == ["parcels.ship"] * PARCELS
        assert [log.event_name for log in far.logs] == ["parcels.queued"] * PARCELS


def test_multiprocess_totals_continue(samples: Path) -> None:
    program = """
from wsgiref.util import setup_testing_defaults
import heliograph
from heliograph import otel, web

otel.configure("none", service_name="courier", catalogs="parcels.yaml", workers="workers")
heliograph.execute("parcels.queued", {"weight": 500}, {"depot": "north"})
request = {"PATH_INFO": "/metrics"}
setup_testing_defaults(request)
print(b"".join(web.wsgi()(request, lambda *_: None)).decode())
"""
    lines = run("-c", program, cwd=samples).splitlines()

    totals = [float(line.split()[-1]) for line in lines if line.startswith("parcels_count")]
    assert totals == [PARCELS + 1]


def test_standalone_module_exports_its_span(samples: Path) -> None:
    program = """
from parcels_telemetry import SHIP
from heliograph import otel

with otel.configure(service_name="courier"), SHIP(depot="north"):
    pass
"""
    (samples / "parcels.yaml").unlink()
    with FarSide() as far:
        run("-c", program, cwd=samples, OTEL_EXPORTER_OTLP_ENDPOINT=far.http)

        assert far.span("parcels.ship").attributes["parcels.depot"] == "north"


def test_imported_device_file_is_valid(samples: Path) -> None:
    printed = run("-m", "heliograph", "gateway", "--check", "devices/gateway.yaml", cwd=samples)

    assert "1 device" in printed
