# SPDX-License-Identifier: Apache-2.0
"""Files that each release wrote, or that users wrote for it, open with all of their data."""

from __future__ import annotations

import asyncio
import json
import re
from pathlib import Path

import pytest
import yaml

from heliograph.apps._beam.config import load as load_observer_config
from heliograph.apps.gateway import load as load_gateway_config
from heliograph.catalog import load
from heliograph._cli.modbus.register_arguments import load_schema
from heliograph.handlers import JsonLines
from heliograph.modboss import Device
from heliograph.modboss.snapshot import Snapshot, diff
from heliograph.modboss.virtual import VirtualServer
from heliograph.partisan import Channel
from heliograph.partisan.faults import Faults
from heliograph.partisan.simulator.scenario import load as load_scenario
from tests.released.releases import Release, find_releases_with
from tests.support.cluster import make_node, wait_until_connected
from tests.support.ports import free_port
from tests.support.processes import run_python

VALUES = {"flow_temp": 55.5, "return_temp": 40.0, "setpoint": 60.0, "serial": "AB12"}

EMIT_WITH_TYPED_MODULE = """
import heliograph
from events import QUEUE_DEPTH

heliograph.attach("print", "shop.queue.depth", lambda name, values, *_: print(name, dict(values)))
QUEUE_DEPTH.execute({"depth": 3}, {})
"""


@pytest.fixture
def written(release_dir: Path) -> Path:
    """Provide a copy of a release's `written` directory."""
    return release_dir / "written"


def with_own_file(name: str) -> pytest.MarkDecorator:
    """Run a test once for each distinct version of a file in `written`."""
    releases = find_releases_with(f"written/{name}")
    return pytest.mark.parametrize("release", releases, ids=lambda release: release.name)


@pytest.mark.medium
def test_released_catalogs_load_with_all_events(release_dir: Path) -> None:
    paths = [*release_dir.glob("catalogs/*.yaml"), *release_dir.glob("catalogs/beam/*.yaml")]
    assert paths
    for path in paths:
        written = yaml.safe_load(path.read_text("utf-8"))
        catalog = load(path)
        assert {*catalog.events, *catalog.aliases} >= written.get("events", {}).keys()
        assert catalog.spans.keys() >= written.get("spans", {}).keys()
    for path in (release_dir / "examples").rglob("*.yaml"):
        if path.read_text("utf-8").startswith("catalog:"):
            assert load(path).events


@pytest.mark.medium
def test_released_gateway_and_observer_files_load(release_dir: Path) -> None:
    gateway_files = [*release_dir.glob("examples/*/gateway.yaml")]
    assert gateway_files
    for path in gateway_files:
        written = yaml.safe_load(path.read_text("utf-8"))
        assert load_gateway_config(path).devices.keys() == written["devices"].keys()
    for path in release_dir.glob("examples/beam/nodes.yaml"):
        assert load_observer_config(path).nodes


@pytest.mark.thorough
@pytest.mark.parametrize(
    "release", find_releases_with("examples/shop/events.py"), ids=lambda release: release.name
)
def test_released_typed_module_emits_events(release: Release) -> None:
    module_directory = release.directory / "examples" / "shop"
    output = run_python("-B", "-c", EMIT_WITH_TYPED_MODULE, cwd=module_directory)

    assert output == "shop.queue.depth {'depth': 3}\n"


@with_own_file("membership-a.state")
def test_nodes_reconnect_from_released_state_files(written: Path) -> None:
    ports = {name: free_port() for name in ("a", "b")}
    for name in ports:
        # The recorded ports may be in use, so replace them with free ones.
        file = written / f"membership-{name}.state"
        content = file.read_bytes()
        for before, now in zip((36177, 40641), ports.values(), strict=True):
            assert content.count(before.to_bytes(4, "big")) == 1
            content = content.replace(before.to_bytes(4, "big"), now.to_bytes(4, "big"))
        file.write_bytes(content)

    async def main() -> None:
        # The nodes only know each other's address from their state files.
        a, b = (
            make_node(
                name,
                channels=(Channel("data", 2),),
                listen=f"127.0.0.1:{port}",
                state=written / f"membership-{name}.state",
            )
            for name, port in ports.items()
        )
        async with a, b:
            await wait_until_connected([a, b])

    asyncio.run(main())


@with_own_file("dump-by-schema.json")
def test_snapshots_of_a_device_are_read_and_served(written: Path) -> None:
    schema = load_schema(str(written / "device.yaml"))
    by_schema, by_range = (
        Snapshot.load(written / f"dump-by-{how}.json") for how in ("schema", "range")
    )

    assert by_schema.values(schema) == by_range.values(schema) == VALUES
    assert diff(by_schema, by_range, schema) == []
    assert Snapshot.loads(by_range.dumps()) == by_range
    with (
        VirtualServer(by_range.virtual(schema)) as server,
        Device(schema, server.transport) as device,
    ):
        assert device.read([*VALUES]) == VALUES


@pytest.mark.medium
@with_own_file("events.jsonl")
def test_json_lines_are_appended_in_the_released_format(
    written: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(written)  # the project's example catalog has an event with the same name
    path = written / "events.jsonl"
    before = [json.loads(line) for line in path.read_text("utf-8").splitlines()]
    with JsonLines(path) as lines:
        for entry in before:
            lines(entry["event"], entry["measurements"], entry["metadata"])

    after = [json.loads(line) for line in path.read_text("utf-8").splitlines()]
    assert after[: len(before)] == before
    for old, new in zip(before, after[len(before) :], strict=True):
        assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{9}Z", new["time"])
        assert {**new, "time": old["time"]}.items() >= old.items()
        assert [key for key in new if key in old] == [*old]


@pytest.mark.medium
def test_released_fault_scripts_and_scenarios_load(release_dir: Path, written: Path) -> None:
    assert len(Faults.from_file(written / "faults.toml").faults) == 6
    scenarios = [*release_dir.rglob("simulations/*.toml")]
    assert scenarios
    for path in scenarios:
        assert load_scenario(path).name == path.stem
