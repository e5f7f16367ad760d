# SPDX-License-Identifier: Apache-2.0
"""Other makers' gateways beside ours: `python -m benchmarks.gateway.peers --with FOLDER`.

Each in turn polls a plant of its own, of 100 devices with 40 values each second. Ours exports them
all to a receiver, with all signals on. The others read a device with one request, as ours does, and
then do the least that they can:

- thingsboard-gateway decodes and names the values, and keeps them in memory. It insists on an MQTT
  broker, which is mosquitto and must be installed; without ThingsBoard behind it, it sends none.
- Node-RED with node-red-contrib-modbus makes an array of them, which no node takes.

These commands install them below FOLDER, and what is not there is left out:

    python3 -m venv FOLDER/thingsboard && FOLDER/thingsboard/bin/pip install \
        thingsboard-gateway==3.8.5 pymodbus==3.9.2 pyserial==3.5 pyserial-asyncio==0.6
    npm install --prefix FOLDER/node-red --ignore-scripts --omit=optional --no-update-notifier \
        node-red@4.1.18 node-red-contrib-modbus@5.23.3

They run without looking for updates and without statistics, and get no address but 127.0.0.1.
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
from heliograph.apps.free_ports import reserve_ports

WARM_UP = 10.0

Result = tuple[float, float, float]
"""The share of a core and the MiB that a gateway took, and the values that it read each second."""

# The address that it asks for updates is no setting. The port below is closed.
THINGSBOARD = """
from thingsboard_gateway.tb_utility import tb_updater
tb_updater.UPDATE_SERVICE_BASE_URL = "http://127.0.0.1:{closed}"
from thingsboard_gateway.tb_gateway import main
main()
"""


@contextmanager
def thingsboard(below: Path, folder: Path, ports: Sequence[str]) -> Iterator[list[str]]:
    """Write the files of thingsboard-gateway and run its broker; gives its command."""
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
            "reportStrategy": {"type": "DISABLED"},  # no other takes less of the processor
        }
        files = {
            "tb_gateway.json": {
                "thingsboard": general,
                "storage": {"type": "memory", "max_records_count": 0},  # no limit: it would halt
                "connectors": [{"type": "modbus", "name": "plant", "configuration": "modbus.json"}],
            },
            "modbus.json": {"master": {"slaves": devices}},
            "logs.json": {"version": 1, "root": {"level": "ERROR"}},
        }
        for name, content in files.items():
            (folder / name).write_text(json.dumps(content), encoding="utf-8")
        file = folder / "mosquitto.conf"
        # As root it would become another user, who may not read the file.
        file.write_text(f"user root\nlistener {port} 127.0.0.1\nallow_anonymous true\n", "utf-8")
        broker = subprocess.Popen(["mosquitto", "-c", str(file)], stderr=subprocess.DEVNULL)
        try:
            python = below / "thingsboard/bin/python"
            yield [str(python), "-c", THINGSBOARD.format(closed=closed)]
        finally:
            broker.terminate()
            broker.wait()


@contextmanager
def node_red(below: Path, folder: Path, ports: Sequence[str]) -> Iterator[list[str]]:
    """Write the files of Node-RED; gives its command."""
    client = {"type": "modbus-client", "clienttype": "tcp", "tcpHost": "127.0.0.1"}
    client |= {"bufferCommands": False}  # a queue takes more of the processor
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
# Name -> the file that tells its version, and what prepares it.
PEERS: dict[str, tuple[str, Prepare]] = {
    "thingsboard-gateway": (
        "thingsboard/lib/*/site-packages/thingsboard_gateway-*.dist-info/METADATA",
        thingsboard,
    ),
    "Node-RED": ("node-red/node_modules/node-red/package.json", node_red),
}


def ours(seconds: float, devices: int) -> Result:
    """Measure our gateway, and count what arrives at the receiver."""
    load = measure(seconds, devices=devices, warm_up=WARM_UP)
    values = MAPPINGS * load.readings / round(load.seconds)
    return load.share, load.samples[-1].memory, values


def theirs(prepare: Prepare, below: Path, seconds: float, devices: int) -> Result:
    """Measure another gateway, and count what the devices give."""
    with (
        tempfile.TemporaryDirectory(prefix="heliograph-peers-") as folder,
        counting_plant(devices) as (ports, given),
        prepare(below.absolute(), Path(folder), ports) as command,
        Path(folder, "log").open("w+", encoding="utf-8") as log,
    ):
        # Other variables would be settings. Without an index, pip installs nothing.
        environment = {"PATH": os.environ["PATH"], "HOME": folder, "TB_GW_CONFIG_DIR": folder}
        environment |= {"PIP_NO_INDEX": "1", "NO_UPDATE_NOTIFIER": "1"}
        process = subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log)
        try:
            until = time.monotonic() + PATIENCE
            while not given() and process.poll() is None and time.monotonic() < until:
                time.sleep(0.1)
            time.sleep(WARM_UP)
            # All devices are asked at about the same time; begin and end between two such times.
            for _ in range(10):
                before = given()
                time.sleep(0.3)
                if given() == before:
                    break
            first, before = sample(process.pid), given()
            time.sleep(seconds)
            last, after = sample(process.pid), given()
            if first is None or last is None or after == before:
                log.seek(0)
                raise RuntimeError(f"{command[0]} reads nothing: {log.read()[-2000:]}")
        finally:
            process.kill()
            process.wait()
    return processor([first, last]), last.memory, (after - before) / (last.at - first.at)


def results(below: Path, seconds: float, devices: int) -> Iterator[tuple[str, Result]]:
    """Measure all that are there, one after the other."""
    yield f"heliograph {machine()['heliograph']}", ours(seconds, devices)
    for name, (pattern, prepare) in PEERS.items():
        for file in below.glob(pattern):
            found = re.search(r'\n(?:Version| *"version"): "?([\w.]+)', file.read_text("utf-8"))
            version = "" if found is None else found[1]
            yield f"{name} {version}", theirs(prepare, below, seconds, devices)


def main(arguments: list[str] | None = None) -> None:
    """Measure and print a table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.gateway.peers")
    parser.add_argument("--with", type=Path, dest="below", metavar="FOLDER", required=True)
    parser.add_argument("--seconds", type=int, default=30, help="of each; default: %(default)s")
    parser.add_argument("--devices", type=int, default=DEVICES, help="default: %(default)s")
    options = parser.parse_args(arguments)
    leave_nothing_behind()
    others = Others()
    print(f"| gateway | of a core | memory | of {options.devices * MAPPINGS:,} values a second |")
    print("| --- | ---: | ---: | ---: |", flush=True)
    for name, result in results(options.below, options.seconds, options.devices):
        share, memory, values = result
        print(f"| {name} | {share:.1%} | {memory:.0f} MiB | {values:,.0f} |", flush=True)
    print(f"\n{', '.join(f'{name} {each}' for name, each in machine().items())}")
    print(f"Other programs had {percent(others.share())} of the processors.")


if __name__ == "__main__":
    main()
