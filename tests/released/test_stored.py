# SPDX-License-Identifier: Apache-2.0
"""Files that each release wrote, or that users wrote for it, open whole."""

from __future__ import annotations

import pytest

import asyncio
import json
import re
from pathlib import Path

from heliograph.catalog import load
from heliograph.cli.modbus.register_arguments import load_schema
from heliograph.handlers import JsonLines
from heliograph.modboss import Device
from heliograph.modboss.snapshot import Snapshot, diff
from heliograph.modboss.virtual import VirtualServer
from heliograph.partisan import Channel
from heliograph.partisan.faults import Faults
from heliograph.partisan.simulator.scenario import load as load_scenario
from tests.partisan.node.clusters import all_up, make
from tests.ports import free_port

VALUES = {"flow_temp": 55.5, "return_temp": 40.0, "setpoint": 60.0, "serial": "AB12"}


@pytest.mark.medium
def test_catalogs_and_what_they_declare(release: Path) -> None:
    offered = json.loads((release / "offered.json").read_text("utf-8"))["catalogs"]
    for path in (release / "catalogs").glob("*.yaml"):
        assert load(path).events.keys() >= offered[path.stem]["events"].keys()
    for path in (release / "examples").rglob("*.yaml"):
        if path.read_text("utf-8").startswith("catalog:"):
            assert load(path).events


def test_a_node_returns_to_the_cluster_that_its_file_names(release: Path) -> None:
    written = release / "written"
    ports = {name: free_port() for name in ("a", "b")}
    for name in ports:
        # The ports of that time may be another program's now.
        file = written / f"membership-{name}.state"
        content = file.read_bytes()
        for before, now in zip((36177, 40641), ports.values(), strict=True):
            assert content.count(before.to_bytes(4, "big")) == 1
            content = content.replace(before.to_bytes(4, "big"), now.to_bytes(4, "big"))
        file.write_bytes(content)

    async def main() -> None:
        # Nothing but the files says where the other one is.
        a, b = (
            make(
                name,
                channels=(Channel("data", 2),),
                listen=f"127.0.0.1:{port}",
                state=written / f"membership-{name}.state",
            )
            for name, port in ports.items()
        )
        async with a, b:
            await all_up([a, b])

    asyncio.run(main())


def test_snapshots_of_a_device_are_read_and_served(release: Path) -> None:
    schema = load_schema(str(release / "written" / "device.yaml"))
    by_schema, by_range = (
        Snapshot.load(release / "written" / f"dump-by-{how}.json") for how in ("schema", "range")
    )

    assert by_schema.values(schema) == by_range.values(schema) == VALUES
    assert diff(by_schema, by_range, schema) == []
    assert Snapshot.loads(by_range.dumps()) == by_range
    with (
        VirtualServer(by_range.virtual(schema)) as server,
        Device(schema, server.transport) as device,
    ):
        assert device.read([*VALUES]) == VALUES


def test_lines_of_json_go_on_as_they_began(release: Path) -> None:
    path = release / "written" / "events.jsonl"
    before = [json.loads(line) for line in path.read_text("utf-8").splitlines()]
    with JsonLines(path) as lines:
        for each in before:
            lines(each["event"], each["measurements"], each["metadata"])

    after = [json.loads(line) for line in path.read_text("utf-8").splitlines()]
    assert after[: len(before)] == before
    for old, new in zip(before, after[len(before) :], strict=True):
        assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{9}Z", new["time"])
        assert {**new, "time": old["time"]}.items() >= old.items()
        assert [key for key in new if key in old] == [*old]


def test_scripts_of_faults_and_scenarios(release: Path) -> None:
    assert len(Faults.from_file(release / "written" / "faults.toml").faults) == 6
    scenarios = [*release.rglob("simulations/*.toml")]
    assert scenarios
    for path in scenarios:
        assert load_scenario(path).name == path.stem
