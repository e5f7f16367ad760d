# SPDX-License-Identifier: Apache-2.0
"""Runs gateways as separate processes, for tests of signals, exit codes and crashes.

Other tests are faster with `tests.support.gateway`, which runs gateways on the test's event loop.
"""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import threading
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self

from heliograph.modboss import Schema
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.support.http_client import http_request
from tests.support.ports import free_port
from tests.support.processes import clean_environment
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

BOILER_SCHEMA = """\
schema: Boiler
input_registers:
  flow_temp: {address: 0, codec: int16, scale: 0.1, unit: Cel, alarm_above: 75}
  return_temp: {address: 1, codec: int16, scale: 0.1, unit: Cel}
"""
GATEWAY_NAMES = ("g1@127.0.0.1", "g2@127.0.0.1", "g3@127.0.0.1")
DEVICE_NAMES = ("boiler", "chiller", "pump-north", "pump-south", "meter", "tank")
"""These are chosen so that each of the three gateways is assigned two of them."""
POLL_INTERVAL_S = 0.25


class GatewayProcess:
    """Runs `heliograph gateway FILE --json`, and collects its output.

    Attributes:
        popen: The process.
        lines: The parsed lines of its standard output so far.
        stderr: Its standard error, which is available after `stop`.
    """

    def __init__(self, path: Path, **variables: str) -> None:
        self.popen = subprocess.Popen(
            [sys.executable, "-m", "heliograph", "gateway", str(path), "--json"],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=clean_environment(**variables),
        )
        self.lines: list[dict[str, Any]] = []
        self.stderr = ""
        self._readers = [
            threading.Thread(target=self._read_stdout, daemon=True),
            threading.Thread(target=self._read_stderr, daemon=True),
        ]
        for reader in self._readers:
            reader.start()

    def events(self, name: str, **metadata: str) -> list[dict[str, Any]]:
        """Return the events printed so far that have this name and include this metadata."""
        return [
            line
            for line in self.lines
            if line.get("event") == name and metadata.items() <= line["metadata"].items()
        ]

    def wait_for_event(self, name: str, *, count: int = 1, **metadata: str) -> None:
        """Wait until `events` returns at least `count` events."""
        wait_until(lambda: len(self.events(name, **metadata)) >= count, describe=lambda: self.lines)

    def stop(self, signum: int = signal.SIGTERM) -> int:
        """Send a signal unless the process has exited, wait for it, and return its exit code."""
        self.popen.send_signal(signum)
        exit_code = self.popen.wait(WAIT_TIMEOUT_S)
        for reader in self._readers:
            reader.join()
        self.popen.stdout.close()
        self.popen.stderr.close()
        return exit_code

    def _read_stdout(self) -> None:
        for line in self.popen.stdout:
            self.lines.append(json.loads(line))

    def _read_stderr(self) -> None:
        self.stderr = self.popen.stderr.read()


class Fleet:
    """Serves virtual devices during a `with` block, and starts gateway processes that share them.

    Args:
        directory: Where to write the gateway files and the device file.
        devices: The number of devices.
        **settings: Further keys of every gateway file.

    Attributes:
        devices: The virtual devices, by name.
        servers: Their servers, by device name.
        cluster_ports: The port on which each gateway listens for the others.
        health_ports: The port of each gateway's health endpoint.
        gateways: The most recently started process of each gateway.
    """

    def __init__(self, directory: Path, devices: int = 6, **settings: Any) -> None:
        self.directory = directory
        (directory / "boiler.yaml").write_text(BOILER_SCHEMA)
        schema = Schema.from_file(directory / "boiler.yaml")
        self.devices = {
            name: VirtualDevice(schema, {"flow_temp": 60.0, "return_temp": 40.0})
            for name in DEVICE_NAMES[:devices]
        }
        self.servers = {name: VirtualServer(device) for name, device in self.devices.items()}
        self.cluster_ports = {name: free_port() for name in GATEWAY_NAMES}
        self.health_ports = {name: free_port() for name in GATEWAY_NAMES}
        self.gateways: dict[str, GatewayProcess] = {}
        self._settings = settings
        self._cleanup = ExitStack()

    def __enter__(self) -> Self:
        for server in self.servers.values():
            self._cleanup.enter_context(server)
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._cleanup.close()

    def config(self, name: str) -> dict[str, Any]:
        """Return the default configuration of a gateway."""
        return {
            "devices": {
                device: {
                    "address": server.url,
                    "schema": "boiler.yaml",
                    "groups": {"default": {"every": POLL_INTERVAL_S}},
                }
                for device, server in self.servers.items()
            },
            "cluster": {
                "name": name,
                "listen": f"127.0.0.1:{self.cluster_ports[name]}",
                "seeds": {seed: f"127.0.0.1:{port}" for seed, port in self.cluster_ports.items()},
            },
            "health": f"127.0.0.1:{self.health_ports[name]}",
            **self._settings,
        }

    def write_config(self, name: str, config: dict[str, Any] | None = None) -> Path:
        """Write `config` or the default configuration to a gateway's file, and return the path."""
        path = self.directory / f"{name.partition('@')[0]}.yaml"
        path.write_text(json.dumps(self.config(name) if config is None else config))
        return path

    def start_gateway(
        self, name: str, config: dict[str, Any] | None = None, **variables: str
    ) -> GatewayProcess:
        """Start a gateway with extra environment variables. It is killed when the block exits."""
        process = self.gateways[name] = GatewayProcess(self.write_config(name, config), **variables)
        self._cleanup.callback(process.stop, signal.SIGKILL)
        return process

    def start(self, *names: str) -> None:
        """Start the named gateways, or all three, with their default configurations."""
        for name in names or GATEWAY_NAMES:
            self.start_gateway(name)

    def get(self, name: str, path: str) -> tuple[int, Any]:
        """Return the status code and the JSON body from a gateway's health endpoint."""
        response = http_request(f"http://127.0.0.1:{self.health_ports[name]}{path}")
        return response.status, json.loads(response.body)

    def assignment(self, *names: str) -> dict[str, set[str]]:
        """Return each device's pollers according to the events of the named gateways, or all."""
        pollers: dict[str, set[str]] = {device: set() for device in self.devices}
        for name in names or self.gateways:
            for line in self.gateways[name].lines:
                if line.get("event") == "gateway.device.taken":
                    pollers[line["metadata"]["device"]].add(name)
                elif line.get("event") == "gateway.device.given_up":
                    pollers[line["metadata"]["device"]].discard(name)
        return pollers

    def wait_until_shared(self, *names: str) -> None:
        """Wait until exactly one of these gateways polls each device, and none of them is idle."""

        def is_shared() -> bool:
            pollers = self.assignment(*names).values()
            has_one_poller = all(len(gateways) == 1 for gateways in pollers)
            return has_one_poller and set().union(*pollers) == set(names)

        wait_until(is_shared, describe=lambda: self.assignment(*names))
