# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

from pathlib import Path

import pytest

from heliograph.partisan.simulator.scenario import Scenario, ScenarioError, load, parse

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
    ("text", "message"),
    [
        ("kind", "not valid TOML: "),
        ("nodes = 5", "missing 'kind'; add kind: one of broadcast, degree"),
        (
            'kind = "walk"',
            (
                "kind: unknown kind 'walk'; "
                "expected one of broadcast, degree, failures, healing, graph"
            ),
        ),
        ('kind = "graph"\nnode = 5', "unknown key 'node'; did you mean 'nodes'?"),
        (
            'kind = "graph"\nnodes = 1',
            "nodes: expected an integer from 2 to 99999, got",
        ),
        (
            'kind = "graph"\nnodes = true',
            "nodes: expected an integer from 2 to 99999",
        ),
        (
            'kind = "graph"\nseed = -1',
            "seed: expected an integer from 0",
        ),
        (
            f'kind = "graph"\nseed = {2**63}',
            "seed: expected an integer from 0 to 9223372036854775807",
        ),
        ('kind = "graph"\n[overlay]\ncontacts = 1001', "overlay.contacts: expected an integer"),
        ('kind = "graph"\nname = 3', "name: expected a string, got the number 3"),
        ('kind = "graph"\nlevels = 3', "levels: expected a list, got the number 3"),
        ('kind = "graph"\nlevels = [10, 100]', "levels[1]: expected an integer from 0 to 99"),
        ('kind = "graph"\nlatency = [1]', "latency: the list has 1 items; expected 2"),
        (
            'kind = "graph"\nnodes = 20\nsources = 21',
            "sources: is 21; it must be at most nodes, 20",
        ),
        (
            'kind = "graph"\nnodes = 20\noverlay.contacts = 20',
            "overlay.contacts: is 20; it must be less than nodes, 20",
        ),
        ('kind = "graph"\nlatency = [9, 1]', "latency: is [9, 1]; give the minimum first"),
        ('kind = "graph"\ntree = 3', "tree: expected a mapping, got the number 3"),
        (
            'kind = "graph"\n[tree]\nshared = 1',
            "tree.shared: expected true or false",
        ),
        ('kind = "graph"\n[tree]\nleaf = 1', "tree: unknown key 'leaf'; tree has kind, shared"),
        (
            'kind = "graph"\n[overlay]\nkind = "scamp_v1"',
            "overlay.kind: must be hyparview to simulate graph",
        ),
        ('kind = "graph"\n[overlay]\nactive = 0', "overlay.active: expected an integer from 1"),
        ('kind = "graph"\n[overlay]\nactive = 1', "overlay.active: is 1; it must be at least 2"),
    ],
)
def test_errors_name_the_invalid_key(tmp_path: Path, text: str, message: str) -> None:
    path = tmp_path / "bad.toml"
    path.write_text(text, encoding="utf-8")

    with pytest.raises(ScenarioError) as raised:
        load(path)

    assert str(raised.value).startswith(message)


def test_override_without_a_value_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "good.toml"
    path.write_text('kind = "graph"\ntree = 3', encoding="utf-8")

    with pytest.raises(ScenarioError, match="nodes: is not KEY=VALUE"):
        load(path, ["nodes"])
    assert load(path, ["tree.shared=true"]).tree.shared


def test_binary_or_missing_file_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "bad.toml"
    path.write_bytes(b"\xff")

    with pytest.raises(ScenarioError, match="not valid TOML"):
        load(path)
    with pytest.raises(OSError, match="No such file"):
        load(tmp_path / "none.toml")
