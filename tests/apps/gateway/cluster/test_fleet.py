# SPDX-License-Identifier: Apache-2.0
"""Clusters of gateways, mostly as separate processes: failover, alarms, reload and shutdown."""

from __future__ import annotations

import queue
import signal
import threading
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme

from heliograph.apps.collect import Batch, Receiver
from heliograph.apps.gateway._cluster.device_assignment import owner
from heliograph.testing import capture
from tests.apps.gateway.fleet import BOILER_SCHEMA, GATEWAY_NAMES, POLL_INTERVAL_S, Fleet
from tests.support.gateway import run_cluster, serve_device
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import virtual_time
from tests.support.waiting import wait_until


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    with Fleet(tmp_path) as fleet:
        yield fleet


@pytest.mark.thorough
def test_devices_fail_over_from_a_killed_gateway_and_move_back(fleet: Fleet) -> None:
    fleet.start()
    by_hash = {device: {owner(device, GATEWAY_NAMES)} for device in fleet.devices}
    wait_until(lambda: fleet.assignment() == by_hash, describe=fleet.assignment)
    victim = next(iter(by_hash["boiler"])) or ""
    survivors = tuple(name for name in GATEWAY_NAMES if name != victim)

    fleet.gateways[victim].stop(signal.SIGKILL)
    orphans = [device for device, pollers in by_hash.items() if victim in pollers]
    counts = {device: len(fleet.devices[device].requests) for device in orphans}
    for device in orphans:
        fleet.devices[device].wait_for_requests(counts[device] + 1, timeout=WAIT_TIMEOUT_S)
    fleet.wait_until_shared(*survivors)

    fleet.start(victim)
    wait_until(lambda: fleet.assignment() == by_hash, describe=fleet.assignment)
    for device in orphans:
        taken = fleet.gateways[victim].events("gateway.device.taken")
        [taken_at] = [event["time"] for event in taken if event["metadata"]["device"] == device]
        # A survivor may also have released the device earlier, while the cluster was forming.
        released_at = max(
            event["time"]
            for name in survivors
            for event in fleet.gateways[name].events("gateway.device.given_up")
            if event["metadata"]["device"] == device
        )
        # Two gateways may poll a device concurrently for at most one interval.
        assert released_at < taken_at + POLL_INTERVAL_S


@pytest.mark.medium
@virtual_time
async def test_alarm_reaches_every_gateway(tmp_path: Path) -> None:
    with capture("gateway.alarm.*") as events:
        async with (
            serve_device(tmp_path, BOILER_SCHEMA, {"flow_temp": 60}, name="tank") as (tank, config),
            run_cluster(tmp_path, dict.fromkeys(GATEWAY_NAMES, config)) as gateways,
        ):
            await gateways[owner("tank", GATEWAY_NAMES)].wait_for_device("tank")
            tank["flow_temp"] = 90.0
            await events.until("gateway.alarm.raised", count=3)
            tank["flow_temp"] = 60.0
            for name in GATEWAY_NAMES:
                await events.until("gateway.alarm.cleared", metadata={"gateway": name})

    raised = events.named("gateway.alarm.raised")
    assert sorted(event.metadata["gateway"] for event in raised) == [*GATEWAY_NAMES]
    for event in raised:
        assert event.measurements == {"value": 90.0, "limit": 75.0}
        assert event.metadata == {
            "gateway": event.metadata["gateway"],
            "device": "tank",
            "mapping": "flow_temp",
            "side": "above",
            "told_by": owner("tank", GATEWAY_NAMES),
            "unit": "Cel",
        }


@pytest.mark.thorough
def test_sighup_reloads_a_valid_file_and_restarts_only_changed_devices(tmp_path: Path) -> None:
    with Fleet(tmp_path, devices=3) as fleet:
        document = fleet.config(GATEWAY_NAMES[0])
        document["cluster"]["startup_timeout"] = 0.1
        unchanged, changed, added = document["devices"]
        removed = document["devices"].pop(added)
        process = fleet.start_gateway(GATEWAY_NAMES[0], document)
        process.wait_for_event("gateway.device.taken", count=2)

        fleet.write_config(GATEWAY_NAMES[0], {**document, "devises": {}})
        process.popen.send_signal(signal.SIGHUP)
        process.wait_for_event("gateway.reload.refused")
        [refused] = process.events("gateway.reload.refused")
        assert "unknown key 'devises'" in refused["metadata"]["faults"][0]

        document["devices"][changed]["groups"]["default"]["every"] = 0.5
        document["devices"][added] = removed
        fleet.write_config(GATEWAY_NAMES[0], document)
        process.popen.send_signal(signal.SIGHUP)
        process.wait_for_event("gateway.device.taken", count=4)

        [line] = process.events("gateway.device.given_up")
        assert (line["metadata"]["device"], line["metadata"]["move"]) == (changed, "reload")
        retaken = [
            event["metadata"]["device"] for event in process.events("gateway.device.taken")[2:]
        ]
        assert retaken == [changed, added]
        assert unchanged not in retaken
        assert process.stop() == 0


@pytest.mark.slow
def test_shutdown_meets_its_deadline_without_a_collector(tmp_path: Path) -> None:
    with Fleet(
        tmp_path,
        devices=1,
        otlp={"endpoint": f"http://127.0.0.1:{free_port()}"},
        shutdown_timeout=2,
    ) as fleet:
        document = fleet.config(GATEWAY_NAMES[0])
        document["cluster"]["startup_timeout"] = 0.1
        process = fleet.start_gateway(GATEWAY_NAMES[0], document)
        process.wait_for_event("gateway.device.taken")
        assert fleet.get(GATEWAY_NAMES[0], "/healthz") == (200, {"alive": True})
        assert fleet.get(GATEWAY_NAMES[0], "/nope")[0] == 404

        assert process.stop() == 0

        assert process.lines[-1]["kind"] == "summary"
        assert process.events("gateway.device.given_up")[0]["metadata"]["move"] == "stop"


@virtual_time
async def test_gateways_with_different_devices_both_report_it(tmp_path: Path) -> None:
    one, two, _ = GATEWAY_NAMES
    with capture("gateway.peer.differs") as events:
        async with (
            serve_device(tmp_path, BOILER_SCHEMA) as (_, config),
            run_cluster(tmp_path, {one: config, two: {"devices": {}}}),
        ):
            for name in (one, two):
                await events.until("gateway.peer.differs", metadata={"gateway": name})


@pytest.mark.thorough
def test_cluster_port_in_use_exits_with_a_one_line_error(tmp_path: Path) -> None:
    with Fleet(tmp_path, devices=1) as fleet:
        document = fleet.config(GATEWAY_NAMES[0])
        document["cluster"]["listen"] = fleet.servers["boiler"].url.removeprefix("tcp://")
        process = fleet.start_gateway(GATEWAY_NAMES[0], document)

        assert process.popen.wait(WAIT_TIMEOUT_S) == 4
        process.stop()
        assert "Traceback" not in process.stderr
        assert len(process.stderr.splitlines()) == 1


@pytest.mark.slow
def test_gateways_with_certificates_share_their_devices(tmp_path: Path) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with Fleet(tmp_path) as fleet:
        for name in GATEWAY_NAMES:
            short = name.partition("@")[0]
            issued = authority.issue_cert(name)
            issued.private_key_and_cert_chain_pem.write_to_path(tmp_path / f"{short}.pem")
            document = fleet.config(name)
            document["cluster"]["tls"] = {
                "certificate": f"{short}.pem",
                "ca_file": "ca.pem",
                "bind_names": True,
            }
            fleet.start_gateway(name, document)

        fleet.wait_until_shared(*GATEWAY_NAMES)


@pytest.mark.slow
def test_export_uses_device_tags_and_otel_environment_variables(
    tmp_path: Path,
) -> None:
    points: queue.Queue[tuple[dict[str, Any], dict[str, Any]]] = queue.Queue()

    def on_batch(batch: Batch) -> None:
        for metric in batch.metrics:
            if metric.name == "gateway.device.value":
                for point in metric.points:
                    points.put((dict(metric.source.resource), dict(point.attributes)))

    with Receiver(on_batch) as receiver, Fleet(tmp_path, devices=1) as fleet:
        variables = {
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://{receiver.http}",
            "OTEL_METRIC_EXPORT_INTERVAL": "200",
            "OTEL_SERVICE_NAME": "of-variables",
        }
        document = fleet.config(GATEWAY_NAMES[0])
        document["cluster"]["startup_timeout"] = 0.1
        document["devices"]["boiler"]["tags"] = {"plant.hall": "north", "line": 3}
        process = fleet.start_gateway(GATEWAY_NAMES[0], document, **variables)

        resource, attributes = points.get(timeout=WAIT_TIMEOUT_S)

        assert attributes.pop("gateway.device.mapping") in {"flow_temp", "return_temp"}
        assert attributes == {
            "gateway.device.name": "boiler",
            "gateway.device.unit": "Cel",
            "plant.hall": "north",
            "line": "3",
        }
        assert resource["service.name"] == "of-variables"
        assert resource["service.instance.id"] == GATEWAY_NAMES[0]
        assert process.stop() == 0


@pytest.mark.slow
def test_gateway_stops_exporting_a_device_that_it_releases(tmp_path: Path) -> None:
    latest: dict[str, deque[set[str]]] = {}
    arrived = threading.Condition()

    def on_batch(batch: Batch) -> None:
        for metric in batch.metrics:
            if metric.name == "gateway.device.value":
                names = {str(point.attributes["gateway.device.name"]) for point in metric.points}
                gateway = str(metric.source.resource["service.instance.id"])
                with arrived:
                    # Not every request has a reading of each device.
                    latest.setdefault(gateway, deque(maxlen=20)).append(names)
                    arrived.notify_all()

    def exported_devices() -> dict[str, set[str]]:
        return {name: set().union(*requests) for name, requests in latest.items()}

    with Receiver(on_batch) as receiver:
        otlp = {"endpoint": f"http://{receiver.http}", "metric_interval": 0.2}
        with Fleet(tmp_path, otlp=otlp, disk_buffer={"batch": 0.2}) as fleet:
            names = GATEWAY_NAMES[:2]
            documents = {name: fleet.config(name) for name in names}
            for document in documents.values():
                for device in document["devices"].values():
                    device["groups"]["default"]["repeat"] = POLL_INTERVAL_S
            documents[names[0]]["cluster"]["startup_timeout"] = 0.1
            fleet.start_gateway(names[0], documents[names[0]])
            with arrived:
                assert arrived.wait_for(
                    lambda: exported_devices().get(names[0]) == set(fleet.devices), WAIT_TIMEOUT_S
                )

            fleet.start_gateway(names[1], documents[names[1]])

            shares = {name: {d for d in fleet.devices if owner(d, names) == name} for name in names}
            with arrived:
                assert arrived.wait_for(lambda: exported_devices() == shares, WAIT_TIMEOUT_S), (
                    exported_devices(),
                    shares,
                )
