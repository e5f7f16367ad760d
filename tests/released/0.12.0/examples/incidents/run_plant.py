# SPDX-License-Identifier: Apache-2.0
"""Run the plant in `plant.py` with simulated tanks, and trigger incidents by typing their names.

    python run_plant.py

The nodes export to OTEL_EXPORTER_OTLP_ENDPOINT, or to a local collector, and serve `/metrics`.
This example needs Linux or macOS, and the `cluster`, `modbus` and `otel` extras.
examples/incidents/README.md shows how to find the cause of each incident.
"""

import argparse
import os
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from heliograph.modboss.virtual import Delay, Refuse, Silence, VirtualDevice, VirtualServer, sine
from plant import UNIT_IDS, Tank

ROLES = ("station", "archive", "office")
DEVICE_FAILURE = 4  # a Modbus exception code

MENU = """\
Type a command. Each incident replaces the previous one.

  dead-unit         unit 2 stops responding
  failing-unit      unit 3 returns an exception for every request
  slow-unit         unit 1 responds slowly
  lost-link         the Modbus server goes offline
  one-failure       a single request to unit 1 fails
  killed-node       the archive is killed
  frozen-node       the archive is frozen
  failing-call      the station raises an exception for every call
  ignored-request   the archive stops responding to requests
  stalled-consumer  the archive stops reading its inbox
  repair            end the incident
  quit              shut down the plant

For an outage of the collector, stop it and start it again."""


class NodeProcess:
    """One node of the plant."""

    def __init__(self, role, *ports):
        script = Path(__file__).with_name("plant.py")
        self.command = [sys.executable, script, role, *map(str, ports)]
        self.start()

    def start(self):
        """Start the node in a separate process group, so that Ctrl-C doesn't interrupt it."""
        self.process = subprocess.Popen(
            self.command, stdin=subprocess.PIPE, text=True, process_group=0
        )

    def stop(self):
        """Close the node's standard input, and wait for it to exit."""
        self.process.communicate()

    @contextmanager
    def killed(self):
        """Kill the node, and restart it after the block."""
        self.process.kill()
        self.stop()
        yield
        self.start()

    @contextmanager
    def frozen(self):
        """Suspend the node during the block. Its connections stay open."""
        self.process.send_signal(signal.SIGSTOP)
        yield
        self.process.send_signal(signal.SIGCONT)

    @contextmanager
    def simulating(self, incident):
        """Make the node simulate a bug during the block."""
        print(incident, file=self.process.stdin, flush=True)
        yield
        print(file=self.process.stdin, flush=True)


@contextmanager
def offline(server):
    """Stop the Modbus server during the block."""
    server.stop_thread()
    yield
    server.start_thread()


def follow_commands(server, tanks, nodes):
    """Trigger and repair incidents until the user quits."""
    incidents = {
        "dead-unit": lambda: tanks[2].inject(Silence()),
        "failing-unit": lambda: tanks[3].inject(Refuse(DEVICE_FAILURE)),
        "slow-unit": lambda: tanks[1].inject(Delay(1.1)),
        "lost-link": lambda: offline(server),
        "one-failure": lambda: tanks[1].inject(Refuse(DEVICE_FAILURE), times=1),
        "killed-node": nodes["archive"].killed,
        "frozen-node": nodes["archive"].frozen,
        "failing-call": lambda: nodes["station"].simulating("failing-call"),
        "ignored-request": lambda: nodes["archive"].simulating("ignored-request"),
        "stalled-consumer": lambda: nodes["archive"].simulating("stalled-consumer"),
    }
    print(MENU)
    with ExitStack() as current_incident, suppress(KeyboardInterrupt):
        for line in sys.stdin:
            command = line.strip()
            if command == "quit":
                break
            if command == "repair":
                current_incident.close()
                print("Repaired.")
            elif command in incidents:
                current_incident.close()
                current_incident.enter_context(incidents[command]())
                print(f"Triggered {command}.")
            else:
                print(f"Unknown command {command!r}. {MENU}")


def main():
    """Start the tanks and the nodes."""
    parser = argparse.ArgumentParser(description="Run a plant, and trigger incidents in it.")
    parser.add_argument("--modbus-port", type=int, default=5020)
    parser.add_argument("--cluster-port", type=int, default=10201)
    parser.add_argument("--metrics-ports", type=int, nargs=3, default=[9464, 9465, 9466])
    options = parser.parse_args()
    os.environ.setdefault("OTEL_METRIC_EXPORT_INTERVAL", "5000")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # shut down as for Ctrl-C

    tanks = {
        unit_id: VirtualDevice(Tank, {"level": sine(unit_id + 1, 1, 60)}, unit=unit_id)
        for unit_id in UNIT_IDS
    }
    with VirtualServer(*tanks.values(), port=options.modbus_port) as server, ExitStack() as stack:
        nodes = {}
        for role, metrics_port in zip(ROLES, options.metrics_ports, strict=True):
            nodes[role] = NodeProcess(role, options.modbus_port, options.cluster_port, metrics_port)
            stack.callback(nodes[role].stop)
        follow_commands(server, tanks, nodes)


if __name__ == "__main__":
    main()
