# SPDX-License-Identifier: Apache-2.0
"""Write the samples of stored data that later releases must still open.

They are archived, because code that reads them also modifies them, and because multiprocess metric
files are mostly zeros.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from tests.ports import free_port

PARCELS = 50

CATALOG = """\
catalog: parcels
version: 1.0.0
brief: Parcel shipping
fields:
  depot: {type: string, brief: Name of the depot, examples: [north]}
  weight: {type: int, unit: g, brief: Weight of the parcel, examples: [500]}
spans:
  parcels.ship: {brief: Shipping of one parcel, metadata: [depot]}
events:
  parcels.queued: {brief: A parcel was queued, measurements: [weight], metadata: [depot]}
metrics:
  parcels.count: {brief: Queued parcels, instrument: counter, event: parcels.queued, tags: [depot]}
"""
HOME_ASSISTANT_CONFIG = """\
modbus:
  - name: cellar
    type: tcp
    host: 127.0.0.1
    port: 5020
    sensors:
      - {name: Grid power, address: 10, data_type: int32, unit_of_measurement: W, slave: 1}
"""
# Exits without cleanup once the disk buffer has the data, as a killed process would.
CRASHING_SERVICE = """\
import os, sys
import heliograph
from heliograph import otel

bridge = otel.configure(
    sys.argv[1], service_name="courier", catalogs="parcels.yaml", keep="buffer", workers="workers"
)
for _ in range(int(sys.argv[2])):
    with heliograph.span("parcels.ship", {"depot": "north"}):
        heliograph.execute("parcels.queued", {"weight": 500}, {"depot": "north"})
bridge.flush()
os._exit(0)
"""


def write_samples(archive: Path) -> None:
    """Archive a disk buffer, multiprocess metrics, a standalone module and imported devices."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)

        def run(*arguments: str) -> None:
            environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}
            subprocess.run([sys.executable, *arguments], cwd=directory, env=environment, check=True)

        (directory / "parcels.yaml").write_text(CATALOG, "utf-8")
        (directory / "configuration.yaml").write_text(HOME_ASSISTANT_CONFIG, "utf-8")
        run("-c", CRASHING_SERVICE, f"http://127.0.0.1:{free_port()}", str(PARCELS))
        for command in (
            "catalog python --standalone parcels.yaml --output parcels_telemetry.py",
            "modbus import configuration.yaml --output devices",
        ):
            run("-m", "heliograph", *command.split())
        with tarfile.open(archive, "w:gz") as tar:
            for path in sorted(directory.iterdir()):
                tar.add(path, path.name)
