# SPDX-License-Identifier: Apache-2.0
"""Compare the gateway with third-party gateways: `python -m benchmarks.gateway.peers --with DIR`.

The gateways run one after another. Each polls a fresh set of 100 simulated devices with 40
registers once per second, and its CPU and memory use are measured after a 10-second warm-up.
heliograph exports every value to a receiver, with traces, metrics and logs enabled. The others also
read each device with a single request, but then do as little as possible:

- thingsboard-gateway decodes and names the values, and stores them in memory. It requires an MQTT
  broker, so mosquitto must be installed, but it sends no values without a ThingsBoard server.
- Node-RED with node-red-contrib-modbus outputs an array of the values, which no node consumes.

These commands install them under DIR. A gateway that isn't installed is skipped.

    python3 -m venv DIR/thingsboard && DIR/thingsboard/bin/pip install \
        thingsboard-gateway==3.8.5 pymodbus==3.9.2 pyserial==3.5 pyserial-asyncio==0.6
    npm install --prefix DIR/node-red --ignore-scripts --omit=optional --no-update-notifier \
        node-red@4.1.18 node-red-contrib-modbus@5.23.3

Their update checks and usage statistics are disabled, and they are only configured with 127.0.0.1.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from benchmarks.gateway.load import DEVICES, MAPPINGS, PATIENCE, counting_plant, measure
from benchmarks.gateway.parts import leave_nothing_behind
from benchmarks.gateway.watching import processor, sample
from benchmarks.harness import machine
from benchmarks.others import Others, percent
from heliograph.apps._free_ports import reserve_ports

WARM_UP_S = 10.0

Result = tuple[float, float, float]
"""A gateway's CPU use as a fraction of one core, its RSS in MiB, and the values read per second."""

# The URL of the update check isn't configurable, so this launcher points it at a closed local port.
THINGSBOARD_LAUNCHER = """
from thingsboard_gateway.tb_utility import tb_updater
tb_updater.UPDATE_SERVICE_BASE_URL = "http://127.0.0.1:{closed}"
from thingsboard_gateway.tb_gateway import main
main()
"""


@contextmanager
def thingsboard(below: Path, folder: Path, ports: Sequence[str]) -> Iterator[list[str]]:
    """Configure thingsboard-gateway, run its MQTT broker, and yield its command line."""
    values = {"tag": "value_${address}", "type": "16int", "functionCode": 3, "objectsCount": 1}
    values |= {"address": f"0-{MAPPINGS - 1}", "maxRegistersPerRequest": MAPPINGS}
    device = {"type": "tcp", "method": "socket", "host": "127.0.0.1", "unitId": 1}
    device |= {"byteOrder": "BIG", "pollPeriod": 1000, "timeseries": [values]}
    devices = [{**device, "port": int(port), "deviceName": f"meter-{port}"} for port in ports]
    with reserve_ports(2) as [port, closed]:
        general = {
            "host": "127.0.0.1",
            "port": port,
            "security": {"accessToken": "none"},
            "remoteShell": False,
            "remoteConfiguration": False,
            "statistics": {"enable": False, "enableCustom": False},
            "reportStrategy": {"type": "DISABLED"},  # the strategy with the lowest CPU use
        }
        files = {
            "tb_gateway.json": {
                "thingsboard": general,
                # The storage is unlimited, because the gateway would stall once it is full.
                "storage": {"type": "memory", "max_records_count": 0},
                "connectors": [{"type": "modbus", "name": "plant", "configuration": "modbus.json"}],
            },
            "modbus.json": {"master": {"slaves": devices}},
            "logs.json": {"version": 1, "root": {"level": "ERROR"}},
        }
        for name, content in files.items():
            (folder / name).write_text(json.dumps(content), encoding="utf-8")
        file = folder / "mosquitto.conf"
        # When started as root, mosquitto would switch to a user that can't read the file.
        file.write_text(f"user root\nlistener {port} 127.0.0.1\nallow_anonymous true\n", "utf-8")
        broker = subprocess.Popen(["mosquitto", "-c", str(file)], stderr=subprocess.DEVNULL)
        try:
            python = below / "thingsboard/bin/python"
            yield [str(python), "-c", THINGSBOARD_LAUNCHER.format(closed=closed)]
        finally:
            broker.terminate()
            broker.wait()


@contextmanager
def node_red(below: Path, folder: Path, ports: Sequence[str]) -> Iterator[list[str]]:
    """Configure Node-RED and yield its command line."""
    client = {"type": "modbus-client", "clienttype": "tcp", "tcpHost": "127.0.0.1"}
    client |= {"bufferCommands": False}  # queueing uses more CPU
    read = {"type": "modbus-read", "z": "plant", "dataType": "HoldingRegister", "adr": 0}
    read |= {"quantity": MAPPINGS, "rate": 1, "rateUnit": "s", "wires": [[], []]}
    flows: list[dict[str, object]] = [{"id": "plant", "type": "tab"}]
    for port in ports:
        flows.append({**client, "id": f"client-{port}", "tcpPort": port})
        flows.append({**read, "id": f"read-{port}", "server": f"client-{port}"})
    (folder / "flows.json").write_text(json.dumps(flows), encoding="utf-8")
    settings = {"flowFile": "flows.json", "httpAdminRoot": False, "httpNodeRoot": False}
    settings |= {"telemetry": {"enabled": False, "updateNotification": False}}
    settings |= {"externalModules": {"palette": {"allowInstall": False}}}
    file = folder / "settings.js"
    file.write_text(f"module.exports = {json.dumps(settings)}", encoding="utf-8")
    program = below / "node-red/node_modules/node-red/red.js"
    yield ["node", str(program), "--userDir", str(folder), "--settings", str(file)]


Prepare = Callable[[Path, Path, Sequence[str]], AbstractContextManager[list[str]]]
# For each gateway: a glob for the file that contains its version, and its setup function.
PEERS: dict[str, tuple[str, Prepare]] = {
    "thingsboard-gateway": (
        "thingsboard/lib/*/site-packages/thingsboard_gateway-*.dist-info/METADATA",
        thingsboard,
    ),
    "Node-RED": ("node-red/node_modules/node-red/package.json", node_red),
}


def measure_heliograph(seconds: float, devices: int) -> Result:
    """Measure heliograph's gateway. Its throughput is counted at the receiver."""
    load = measure(seconds, devices=devices, warm_up=WARM_UP_S)
    values = MAPPINGS * load.readings / round(load.seconds)
    return load.cpu_share, load.samples[-1].memory, values


def measure_peer(prepare: Prepare, below: Path, seconds: float, devices: int) -> Result:
    """Measure a third-party gateway. Its throughput is counted at the devices."""
    with (
        tempfile.TemporaryDirectory(prefix="heliograph-peers-") as folder,
        counting_plant(devices) as (ports, registers_served),
        prepare(below.absolute(), Path(folder), ports) as command,
        Path(folder, "log").open("w+", encoding="utf-8") as log,
    ):
        # Inherited environment variables could change the configuration. PIP_NO_INDEX prevents
        # the gateway from installing packages at runtime.
        environment = {"PATH": os.environ["PATH"], "HOME": folder, "TB_GW_CONFIG_DIR": folder}
        environment |= {"PIP_NO_INDEX": "1", "NO_UPDATE_NOTIFIER": "1"}
        process = subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log)
        try:
            until = time.monotonic() + PATIENCE
            while not registers_served() and process.poll() is None and time.monotonic() < until:
                time.sleep(0.1)
            time.sleep(WARM_UP_S)
            # The devices are polled in bursts, so start and stop measuring between two bursts.
            for _ in range(10):
                before = registers_served()
                time.sleep(0.3)
                if registers_served() == before:
                    break
            first, before = sample(process.pid), registers_served()
            time.sleep(seconds)
            last, after = sample(process.pid), registers_served()
            if first is None or last is None or after == before:
                log.seek(0)
                raise RuntimeError(f"{command[0]} exited or read no values: {log.read()[-2000:]}")
        finally:
            process.kill()
            process.wait()
    return processor([first, last]), last.memory, (after - before) / (last.at - first.at)


def results(below: Path, seconds: float, devices: int) -> Iterator[tuple[str, Result]]:
    """Measure heliograph and then each installed gateway, yielding their names and results."""
    yield f"heliograph {machine()['heliograph']}", measure_heliograph(seconds, devices)
    for name, (pattern, prepare) in PEERS.items():
        for file in below.glob(pattern):
            found = re.search(r'\n(?:Version| *"version"): "?([\w.]+)', file.read_text("utf-8"))
            version = "" if found is None else found[1]
            yield f"{name} {version}", measure_peer(prepare, below, seconds, devices)


def main(arguments: list[str] | None = None) -> None:
    """Run the comparison and print a Markdown table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.gateway.peers")
    parser.add_argument("--with", type=Path, dest="below", metavar="DIR", required=True)
    parser.add_argument("--seconds", type=int, default=30, help="per gateway; default: %(default)s")
    parser.add_argument("--devices", type=int, default=DEVICES, help="default: %(default)s")
    options = parser.parse_args(arguments)
    leave_nothing_behind()
    others = Others()
    print(
        "| gateway | CPU (% of one core) | memory (RSS) | "
        f"values/s (target: {options.devices * MAPPINGS:,}) |"
    )
    print("| --- | ---: | ---: | ---: |", flush=True)
    for name, result in results(options.below, options.seconds, options.devices):
        share, memory, values = result
        print(f"| {name} | {share:.1%} | {memory:.0f} MiB | {values:,.0f} |", flush=True)
    print(f"\n{', '.join(f'{name} {each}' for name, each in machine().items())}")
    print(f"CPU used by other processes: {percent(others.share())}")


if __name__ == "__main__":
    main()
