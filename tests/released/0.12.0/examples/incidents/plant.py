# SPDX-License-Identifier: Apache-2.0
"""A plant of three cluster nodes. `run_plant.py` starts each in a separate process.

The station polls three tanks over one Modbus link, and sends their levels to the archive. The
office compiles each of its reports from a call to the station and a request to the archive.

On SIGTERM, a node finishes its current work, exits the node's block, and flushes its telemetry. It
doesn't call `leave()`, so its peers buffer its readings until it has restarted.
"""

import asyncio
import logging
import os
import signal
import stat
import sys
from contextlib import closing, suppress
from datetime import timedelta
from pathlib import Path

from heliograph import catalog, execute, modboss, otel, span, web
from heliograph.handlers import Console
from heliograph.partisan import Channel, InboxClosedError, Node, ProtocolConfig, RemoteError
from heliograph.poller import Poller

STATION = "station@127.0.0.1"
ARCHIVE = "archive@127.0.0.1"
UNIT_IDS = (1, 2, 3)
CHANNELS = [Channel("readings")]
# With the default heartbeats, it takes about a minute to notice a frozen node.
PROTOCOL = ProtocolConfig(
    idle_timeout=timedelta(seconds=2), ping_timeout=timedelta(seconds=2), ping_attempts=3
)
DRAIN_TIMEOUT_S = 2

log = logging.getLogger("plant")
stopping = asyncio.Event()
incidents = set()
"""The incidents that `run_plant.py` has triggered in this process."""


class Tank(modboss.Schema):
    """The register map of a tank's sensor."""

    level = modboss.input_register(0, "uint16", scale="0.001", unit="m")


async def run_station(node, modbus_port):
    """Poll the tanks, serve their latest levels, and send each change to the archive."""
    levels = {}

    def get_levels():
        if "failing-call" in incidents:
            raise LookupError("the calibration table is missing")
        return levels

    node.serve("tanks", "levels", get_levels)
    await wait_for_peers(node)
    async with modboss.Link(modboss.Tcp("127.0.0.1", modbus_port, timeout=1.5)) as link:
        polling = modboss.Polling(max_backoff=0)
        for unit_id in UNIT_IDS:
            sensor = modboss.AsyncDevice(Tank, link, unit_id, name=f"tank-{unit_id}")
            polling.add(sensor, ["level"], every=2)
        async with polling:
            await send_readings(node, polling, levels)


async def send_readings(node, polling, levels):
    """Record each change of a level, and send it to the archive."""
    sent = 0
    try:
        async for update in polling.updates():
            tank = update.device.name
            if update.failure:
                levels.pop(tank, None)
                execute("plant.tank.lost", {}, {"tank": tank})
                continue
            level = levels[tank] = update.values["level"]
            execute("plant.tank.measured", {"level": level}, {"tank": tank})
            await node.send(ARCHIVE, "readings", (tank, level), channel="readings", ack=True)
            sent += 1
    finally:
        print(f"{sent} readings sent")


async def run_archive(node):
    """Count the station's readings, and respond to requests for that count."""
    readings = node.register("readings", capacity=5)
    queries = node.register("queries")
    archived = 0

    async def archive_readings():
        nonlocal archived
        while True:
            while "stalled-consumer" in incidents:  # noqa: ASYNC110 - simulates a hang
                await asyncio.sleep(0.1)
            async with readings.processing() as (tank, _level):
                archived += 1
                execute("plant.reading.archived", {}, {"tank": tank})

    async def respond_to_queries():
        while True:
            async with queries.processing() as request:
                if "ignored-request" not in incidents:
                    request.reply(archived)

    async def until_drained(consume):
        with suppress(InboxClosedError):
            await consume()

    try:
        async with asyncio.TaskGroup() as consumers:
            consumers.create_task(until_drained(archive_readings))
            consumers.create_task(until_drained(respond_to_queries))
            await stopping.wait()
            readings.close()
            queries.close()
    finally:
        print(f"{archived} readings archived")


async def run_office(node):
    """Compile two reports a second."""
    await wait_for_peers(node)
    reports = 0
    try:
        await asyncio.sleep(0.5)
        while not stopping.is_set():
            reports += 1
            # The span records a failure, and the next report is the retry.
            with suppress(RemoteError), span("plant.report"):
                await node.call(STATION, "tanks", "levels", [], timeout=1)
                await node.request(ARCHIVE, "queries", "count", timeout=1)
            await asyncio.sleep(0.5)
    finally:
        print(f"{reports} reports attempted")


async def wait_for_peers(node):
    """Wait until all three nodes are up."""
    while sum(member.state != "down" for member in node.members()) < 3:  # noqa: ASYNC110
        await asyncio.sleep(0.1)


async def follow_incidents():
    """Read the current incidents from each line that `run_plant.py` sends, and stop with it."""
    if not stat.S_ISFIFO(os.fstat(sys.stdin.fileno()).st_mode):
        return  # the node was started directly, as in a container
    lines = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(lines)
    pipe, _ = await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
    with closing(pipe):
        async for line in lines:
            incidents.clear()
            incidents.update(line.decode().split())
    stopping.set()


async def run_node(role, modbus_port, cluster_port):
    """Join the cluster through the station, and work until the process is told to stop."""
    for signum in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(signum, stopping.set)
    station_address = f"127.0.0.1:{cluster_port}"
    node = Node(
        f"{role}@127.0.0.1",
        listen=station_address if role == "station" else "127.0.0.1:0",
        channels=CHANNELS,
        protocol=PROTOCOL,
        trace=True,
    )
    async with node, Poller(period=1) as poller, asyncio.TaskGroup() as tasks:
        node.poll_with(poller)  # reports the node's gauges more often than every 10 seconds
        commands = tasks.create_task(follow_incidents())
        if role == "station":
            work = tasks.create_task(run_station(node, modbus_port))
        else:
            work = tasks.create_task(run_archive(node) if role == "archive" else run_office(node))
        joining = tasks.create_task(node.sync_join(STATION, station_address, timeout=120))
        await stopping.wait()
        if role != "station":  # a poll only reads, so it is safe to cancel
            await asyncio.wait([work], timeout=DRAIN_TIMEOUT_S)  # the archive closes its inboxes
            if not work.done():
                log.warning("Canceling the unfinished work of the %s", role)
        for task in (commands, joining, work):
            task.cancel()


def main(role, modbus_port, cluster_port, metrics_port):
    """Set up the telemetry, and run one node."""
    plant_catalog = Path(__file__).with_name("plant.yaml")
    events = catalog.load(plant_catalog, "modboss", "partisan", "heliograph")
    events.attach(
        "console",
        ["plant.tank.lost", "modboss.link.disconnected", "partisan.membership.peer.down"],
        Console(catalog=events),
    )
    with otel.configure(service_name=role, catalogs=events, staleness_markers=True):
        server = web.serve(metrics_port)
        asyncio.run(run_node(role, modbus_port, cluster_port))
        server.shutdown()


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
