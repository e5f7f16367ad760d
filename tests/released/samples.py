# SPDX-License-Identifier: Apache-2.0
"""Write the samples of stored data that later releases must still open.

Each writer fills an empty directory by running a release's own code in a subprocess. The directory
is then archived, because code that reads the files also modifies them, and because journals and
multiprocess metric files are mostly zeros.

Samples are committed and opened for years, so they must not contain the paths or the name of the
machine that wrote them, and the tests that open them must not depend on the date.
"""

from __future__ import annotations

import gzip
import json
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from shutil import copytree

from heliograph._cli.modbus.register_arguments import load_schema
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.support.collectors import FakeCollector
from tests.support.timeouts import WAIT_TIMEOUT_S

PARCELS = 50
"""The number of spans, log records and counter increments that the service records."""
PARCELS_OF_VERSION_2 = 20
"""How many of them a service with multiprocess metrics records after its release."""
PARCEL_NUMBERS = (4711, 4712, 4713)
"""The requests in the live page's database. The first one fails."""
ENERGY_PRODUCED_WH = 4711
SAFE_POWER_LIMIT = 5000
LEASED_POWER_LIMIT = 3000
RECORDED_HOURS = (1_797_980_400, 1_797_984_000, 1_797_987_600)
"""The consecutive hours for which the gateway records its counters, in seconds since the epoch."""
MIN_READINGS = 10
"""The minimum number of readings that the gateway buffers before it is killed."""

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
      - {name: Flow temperature, address: 12, data_type: int16, scale: 0.1, slave: 1}
"""
INVERTER_SCHEMA = """\
schema: Inverter
input_registers:
  active_power: {address: 0, codec: float32, unit: W}
  energy_produced: {address: 4, codec: uint32, unit: W.h}
holding_registers:
  power_limit: {address: 10, codec: uint16, unit: W, mode: rw}
"""

# Precedes every program, so that the machine's name doesn't end up in a sample.
HIDE_HOST_NAME = """\
import os, socket
_uname = os.uname()
os.uname = lambda: os.uname_result((_uname[0], "sample", *_uname[2:]))
socket.gethostname = lambda: "sample"
"""
RUN_COMMAND = """\
import sys
from heliograph._cli import main
sys.exit(main(sys.argv[1:]))
"""
# Exits without cleanup, as a killed process would.
CRASHING_SERVICE = """\
import json, os, sys
import heliograph
from heliograph import otel

bridge = otel.configure(service_name="courier", catalogs="parcels.yaml", **json.loads(sys.argv[1]))
for _ in range(int(sys.argv[2])):
    with heliograph.span("parcels.ship", {"depot": "north"}):
        heliograph.execute("parcels.queued", {"weight": 500}, {"depot": "north"})
bridge.flush()
os._exit(0)
"""
# The exception is caught in the frame that raises it, so that its stack trace has no file paths.
SERVICE_WITH_PAGE = """\
import contextlib, pathlib, sqlite3, sys, time
from opentelemetry import trace
from heliograph import otel, web

otel.configure("none", service_name="courier", auto_instrument=True)
page = web.wsgi(page=web.Page(directory="page"))
tracer = trace.get_tracer("courier")
numbers = sys.argv[1:]
for number in numbers:
    with tracer.start_as_current_span("GET /parcels/{number}", kind=trace.SpanKind.SERVER) as span:
        span.set_attributes({"http.request.method": "GET", "url.path": f"/parcels/{number}"})
        try:
            if number == numbers[0]:
                raise LookupError(f"parcel {number} has no address")
        except LookupError as error:
            span.record_exception(error)
            span.set_status(trace.StatusCode.ERROR)

while True:
    time.sleep(0.1)
    for file in pathlib.Path("page").glob("*.sqlite"):
        with contextlib.closing(sqlite3.Connection(file)) as database:
            with contextlib.suppress(sqlite3.OperationalError):
                if database.execute("SELECT count(*) FROM trace").fetchone() == (len(numbers),):
                    sys.exit()
"""
PICKLE_HANDLES = """\
import pathlib, pickle
from parcels_events import QUEUED, SHIP

pathlib.Path("handles.pickle").write_bytes(pickle.dumps((SHIP, QUEUED)))
"""
# Records the counters as soon as they are known, instead of waiting for three full hours.
SKIP_TO_FULL_HOURS = f"""\
import asyncio
from heliograph.apps.gateway._mqtt.missed_hours import MissedHours

async def record_hours(self):
    while not self._totals():
        await asyncio.sleep(0.05)
    for hour in {RECORDED_HOURS}:
        self.record_hour(hour)

MissedHours.run = record_hours
"""


@dataclass(frozen=True)
class Sample:
    """A sample's directory, and the environment in which Python imports the release."""

    directory: Path
    environment: Mapping[str, str]

    def write(self, name: str, text: str) -> None:
        """Create a text file in the sample."""
        (self.directory / name).write_text(text, "utf-8")

    @contextmanager
    def start(self, program: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
        """Start a Python program in the sample's directory, and kill it on exit."""
        command = [sys.executable, "-c", HIDE_HOST_NAME + program, *arguments]
        # In a container, the disk buffer's journal is inside its directory instead of in /dev/shm.
        environment = {**self.environment, "KUBERNETES_SERVICE_HOST": "127.0.0.1"}
        with subprocess.Popen(command, cwd=self.directory, env=environment) as process:
            try:
                yield process
            finally:
                process.kill()

    def run(self, program: str, *arguments: str) -> None:
        """Run a Python program, which must succeed."""
        with self.start(program, *arguments) as process:
            assert process.wait(WAIT_TIMEOUT_S) == 0

    def run_command(self, command: str) -> None:
        """Run a `heliograph` command, which must succeed."""
        self.run(RUN_COMMAND, *command.split())


@contextmanager
def unreachable_address() -> Iterator[str]:
    """Reserve a local port that refuses connections, and yield it as `host:port`."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def wait_for_files(condition: Callable[[], bool]) -> None:
    """Poll until another process has written the files that `condition` checks."""
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, "the gateway did not write its files"
        time.sleep(0.05)


def count_items(collector: FakeCollector) -> dict[str, int]:
    """Count the spans, metric points and log records that a collector has received."""
    return {
        "spans": len(collector.spans),
        "points": sum(len(metric.points) for metric in collector.metrics),
        "logs": len(collector.logs),
    }


def read_buffered_readings(directory: Path) -> list[str]:
    """Return the lines of the MQTT offline buffer in a gateway's sample."""
    files = sorted(directory.glob("buffer/mqtt/**/*.jsonl"))
    return [line for file in files for line in file.read_text("utf-8").splitlines()]


def write_disk_buffer(sample: Sample) -> None:
    """Write the disk buffer of a service that crashed while its collector was unreachable."""
    sample.write("parcels.yaml", CATALOG)
    with unreachable_address() as address:
        settings = {"endpoint": f"http://{address}", "disk_buffer": "buffer"}
        sample.run(CRASHING_SERVICE, json.dumps(settings), str(PARCELS))


def write_multiprocess_metrics(sample: Sample) -> None:
    """Write the `workers` directory of a service that was released once, and then crashed."""
    sample.write("parcels.yaml", CATALOG)
    with FakeCollector() as collector:
        for version, parcels in (
            ("1", PARCELS - PARCELS_OF_VERSION_2),
            ("2", PARCELS_OF_VERSION_2),
        ):
            sample.run(CRASHING_SERVICE, shared_settings(collector, version), str(parcels))


def shared_settings(collector: FakeCollector, version: str) -> str:
    """Return the settings of `CRASHING_SERVICE`, with a resource that is the same for any SDK."""
    attributes = {"service.version": version, "telemetry.sdk.version": "sample"}
    settings = {
        "endpoint": collector.http,
        "multiprocess_dir": "workers",
        "resource_attributes": attributes,
    }
    return json.dumps(settings)


def write_standalone_module(sample: Sample) -> None:
    """Generate a standalone module, which has to work without its catalog."""
    sample.write("parcels.yaml", CATALOG)
    sample.run_command("catalog python --standalone parcels.yaml --output parcels_telemetry.py")
    (sample.directory / "parcels.yaml").unlink()


def write_pickled_handles(sample: Sample) -> None:
    """Generate a typed module, and pickle its handles as a task queue would."""
    sample.write("parcels.yaml", CATALOG)
    sample.run_command("catalog python parcels.yaml --output parcels_events.py")
    (sample.directory / "parcels.yaml").unlink()
    sample.run(PICKLE_HANDLES)


def write_imported_devices(sample: Sample) -> None:
    """Import a device from Home Assistant's configuration."""
    sample.write("configuration.yaml", HOME_ASSISTANT_CONFIG)
    sample.run_command("modbus import configuration.yaml --output devices")


def write_page_database(sample: Sample) -> None:
    """Write a live page's database with one request for each of `PARCEL_NUMBERS`."""
    sample.run(SERVICE_WITH_PAGE, *map(str, PARCEL_NUMBERS))


@contextmanager
def serve_inverter(directory: Path, power_limit: int = SAFE_POWER_LIMIT) -> Iterator[VirtualServer]:
    """Serve the device of a gateway's sample."""
    schema = load_schema(str(directory / "inverter.yaml"))
    values = {
        "active_power": lambda elapsed_s: 100 + elapsed_s,  # unchanged readings aren't published
        "energy_produced": ENERGY_PRODUCED_WH,
        "power_limit": power_limit,
    }
    with VirtualServer(VirtualDevice(schema, values)) as server:
        yield server


def write_gateway_buffer(sample: Sample) -> None:
    """Write the disk buffer of a gateway that was killed with readings in its journal.

    The number of items depends on timing, so the release also delivers a copy of the buffer, and
    `delivered.json` records what arrived.
    """
    sample.write("inverter.yaml", INVERTER_SCHEMA)
    with serve_inverter(sample.directory) as server, unreachable_address() as address:
        inverter = {
            "address": server.url,
            "schema": "inverter.yaml",
            "groups": {"all": {"every": 0.2}},
        }
        config = {
            "devices": {"inverter": inverter},
            "otlp": {"endpoint": f"http://{address}"},
            "health": "127.0.0.1:0",
            "disk_buffer": {"directory": "buffer", "sync": 1},
        }
        sample.write("gateway.yaml", json.dumps(config, indent=1))
        with sample.start(RUN_COMMAND, "gateway", "gateway.yaml"):
            wait_for_files(lambda: any(sample.directory.glob("buffer/1/metrics-*")))
            time.sleep(0.5)  # the readings of this period only reach the journal

    with tempfile.TemporaryDirectory() as temporary, FakeCollector() as collector:
        buffer = copytree(sample.directory / "buffer", Path(temporary, "buffer"))
        sample.run(RUN_COMMAND, "buffer", "send", str(buffer), collector.http)
        sample.write("delivered.json", json.dumps(count_items(collector)))


def write_gateway_state(sample: Sample) -> None:
    """Write a gateway's lease, its readings for an unreachable broker and its hourly counters."""
    sample.write("inverter.yaml", INVERTER_SCHEMA)
    sample.write("token.txt", "not-a-real-token\n")
    with serve_inverter(sample.directory) as server, unreachable_address() as address:
        # The lease outlasts the gateway, but is so short that it has expired in every test.
        rule = {"minimum": 500, "maximum": 5000, "safe": SAFE_POWER_LIMIT, "for": "5 s"}
        inverter = {
            "address": server.url,
            "schema": "inverter.yaml",
            "groups": {"all": {"every": 0.2}},
            "writes": {"power_limit": rule},
        }
        home_assistant = {"url": f"http://{address}", "token_file": "token.txt"}
        config = {
            "devices": {"inverter": inverter},
            "otlp": {"endpoint": f"http://{address}"},
            "mqtt": {"broker": f"mqtt://{address}", "home_assistant": home_assistant},
            "health": "127.0.0.1:0",
            "disk_buffer": {"directory": "buffer", "age": "36500 d"},
        }
        sample.write("gateway.yaml", json.dumps(config, indent=1))
        with sample.start(SKIP_TO_FULL_HOURS + RUN_COMMAND, "gateway", "gateway.yaml"):
            wait_for_files(lambda: len(read_buffered_readings(sample.directory)) >= MIN_READINGS)
            wait_for_files((sample.directory / "gateway.hours").exists)
            sample.run_command(
                f"gateway write gateway.yaml inverter power_limit={LEASED_POWER_LIMIT}"
            )


SAMPLE_WRITERS: dict[str, Callable[[Sample], None]] = {
    "disk-buffer": write_disk_buffer,
    "multiprocess-metrics": write_multiprocess_metrics,
    "gateway-buffer": write_gateway_buffer,
    "gateway-state": write_gateway_state,
    "standalone-module": write_standalone_module,
    "pickled-handles": write_pickled_handles,
    "imported-devices": write_imported_devices,
    "page-database": write_page_database,
}


def write_sample(sample_format: str, destination: Path, environment: Mapping[str, str]) -> None:
    """Write `destination/FORMAT.tar.gz` with the heliograph that `environment` selects."""
    with tempfile.TemporaryDirectory() as temporary:
        SAMPLE_WRITERS[sample_format](Sample(Path(temporary), environment))
        write_archive(Path(temporary), destination / f"{sample_format}.tar.gz")


def write_archive(directory: Path, destination: Path) -> None:
    """Archive a directory's contents without owners or timestamps, so that it can be shared."""

    def remove_metadata(member: tarfile.TarInfo) -> tarfile.TarInfo:
        assert not member.issym(), f"{member.name} refers to a file outside of the sample"
        member.mtime = member.uid = member.gid = 0
        member.uname = member.gname = ""
        return member

    destination.parent.mkdir(exist_ok=True)
    with (
        gzip.GzipFile(destination, "wb", mtime=0) as file,
        tarfile.open(fileobj=file, mode="w") as archive,
    ):
        for path in sorted(directory.iterdir()):
            archive.add(path, path.name, filter=remove_metadata)
