# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

from pathlib import Path

import pytest

from heliograph.partisan.simulator.scenario import Overlay, Scenario, ScenarioError, load, parse

EXAMPLES = Path(__file__).parents[3] / "examples" / "cluster" / "simulations"


@pytest.mark.parametrize("path", sorted(EXAMPLES.glob("*.toml")), ids=lambda path: path.stem)
def test_example_scenarios_are_valid(path: Path) -> None:
    assert load(path).name == path.stem


def test_path_may_be_a_string() -> None:
    assert load(str(EXAMPLES / "graph.toml")).name == "graph"


def test_only_the_kind_is_required() -> None:
    assert parse({"kind": "graph"}) == Scenario("graph")


def test_overrides_replace_values_from_the_file(tmp_path: Path) -> None:
    path = tmp_path / "mine.toml"
    path.write_text('kind = "graph"\n[tree]\nthreshold = 3\n', encoding="utf-8")

    changes = ("nodes=7", "kind=broadcast", "tree.shared=false", "overlay.active = 4", "name=x")
    scenario = load(path, changes)

    assert (scenario.nodes, scenario.kind, scenario.overlay.active) == (7, "broadcast", 4)
    assert (scenario.tree.shared, scenario.tree.threshold, scenario.name) == (False, 3, "x")


@pytest.mark.parametrize(
    ("text", "key", "term"),
    [
        ("kind", "", "TOML"),
        ("nodes = 5", "", "kind"),
        ('kind = "walk"', "kind", "broadcast"),
        ('kind = "graph"\nnode = 5', "", "nodes"),
        ('kind = "graph"\nnodes = 1', "nodes", "99999"),
        ('kind = "graph"\nnodes = true', "nodes", "integer"),
        ('kind = "graph"\nseed = -1', "seed", "0"),
        ('kind = "graph"\nseed = 9223372036854775808', "seed", "9223372036854775807"),
        ('kind = "graph"\noverlay.contacts = 1001', "overlay.contacts", "integer"),
        ('kind = "graph"\nname = 3', "name", "string"),
        ('kind = "graph"\nlevels = 3', "levels", "list"),
        ('kind = "graph"\nlevels = [10, 100]', "levels[1]", "99"),
        ('kind = "graph"\nlatency = [1]', "latency", "2"),
        ('kind = "graph"\nnodes = 20\nsources = 21', "sources", "20"),
        ('kind = "graph"\nnodes = 20\noverlay.contacts = 20', "overlay.contacts", "nodes"),
        ('kind = "graph"\nlatency = [9, 1]', "latency", "minimum"),
        ('kind = "graph"\ntree = 3', "tree", "mapping"),
        ('kind = "graph"\n[tree]\nshared = 1', "tree.shared", "true"),
        ('kind = "graph"\n[tree]\nleaf = 1', "tree", "leaf"),
        ('kind = "graph"\n[overlay]\nkind = "scamp_v1"', "overlay.kind", "hyparview"),
        ('kind = "graph"\n[overlay]\nactive = 0', "overlay.active", "1"),
        ('kind = "graph"\n[overlay]\nactive = 1', "overlay.active", "2"),
    ],
)
def test_errors_name_the_invalid_key(tmp_path: Path, text: str, key: str, term: str) -> None:
    path = tmp_path / "bad.toml"
    path.write_text(text, encoding="utf-8")

    with pytest.raises(ScenarioError, match=term) as raised:
        load(path)

    assert raised.value.key == key
    assert key in str(raised.value)


def test_override_without_a_value_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "good.toml"
    path.write_text('kind = "graph"\ntree = 3', encoding="utf-8")

    with pytest.raises(ScenarioError, match="KEY=VALUE"):
        load(path, ["nodes"])
    assert load(path, ["tree.shared=true"]).tree.shared


def test_binary_or_missing_file_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "bad.toml"
    path.write_bytes(b"\xff")

    with pytest.raises(ScenarioError, match="TOML"):
        load(path)
    with pytest.raises(FileNotFoundError):
        load(tmp_path / "none.toml")


def test_former_keys_still_load() -> None:
    overlay = {"attempts": 2, "check": False, "look_over": False, "acquaintances": 7}

    scenario = parse({"kind": "graph", "settle": 3, "overlay": overlay, "tree": {"exchanged": 9}})

    assert scenario.stabilization_cycles == 3
    assert scenario.overlay == Overlay(
        max_rejections=2, check_neighbors=False, sweep_passive_view=False, max_evicted_peers=7
    )
    assert scenario.tree.exchange_size == 9
