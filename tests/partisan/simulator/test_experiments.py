# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import json
from typing import Any
from xml.etree import ElementTree as ET

import pytest

from heliograph.partisan.simulator import _experiments as experiments
from heliograph.partisan.simulator._experiments import Result, run
from heliograph.partisan.simulator._plots import svg
from heliograph.partisan.simulator._report import document, table
from heliograph.partisan.simulator.scenario import parse
from tests.support.processes import run_python

pytestmark = pytest.mark.slow

SMALL = {"nodes": 100, "stabilization_cycles": 5, "warm_up": 2, "broadcasts": 12, "sources": 5}
NO_ACQUAINTANCES = {"max_evicted_peers": 0}


def simulate(kind: str, **changes: Any) -> Result:
    return run(parse({"kind": kind, **SMALL, **changes}))


def rows(result: Result) -> list[dict[str, Any]]:
    return [dict(zip(result.columns, row, strict=True)) for row in result.rows]


@pytest.fixture(scope="module")
def sweep() -> Result:
    """Simulate ten failure levels with 1,000 nodes."""
    levels = [10, 20, 30, 40, 50, 60, 70, 80, 90, 95]
    return run(
        parse(
            {
                "kind": "failures",
                "nodes": 1_000,
                "stabilization_cycles": 5,
                "levels": levels,
                "broadcasts": 14,
            }
        )
    )


def test_broadcasts_reach_the_survivors_at_every_failure_level(sweep: Result) -> None:
    by_level = {row["failed_percent"]: row for row in rows(sweep)}

    assert [row["living"] for row in rows(sweep)] == [
        900,
        800,
        700,
        600,
        500,
        400,
        300,
        200,
        100,
        50,
    ]
    for level in (10, 20, 30, 40, 50, 60, 70, 80):
        assert by_level[level]["later"] >= 0.99
        assert by_level[level]["after_cycles"] == 1.0
        assert by_level[level]["rmr"] < 0.15
    assert by_level[80]["unrepaired"] < 0.5
    for level in (90, 95):
        assert by_level[level]["later"] >= 0.99
        assert by_level[level]["after_cycles"] == 1.0


def test_overlays_are_full_connected_and_symmetric_for_every_seed() -> None:
    result = simulate("degree", nodes=200, seeds=20, stabilization_cycles=10)

    assert [row["seed"] for row in rows(result)] == list(range(1, 21))
    for row in rows(result):
        assert row["full"] >= 0.95
        assert (row["components"], row["asymmetric"]) == (1, 0)


def test_single_sender_tree_sends_one_copy_per_node_and_flooding_four() -> None:
    tree = simulate("broadcast", senders="one", warm_up=0, tree={"shared": False})
    flood = simulate("broadcast", warm_up=0, tree={"kind": "flood"})

    first, *later = rows(tree)
    assert all(row["reliability"] == 1.0 for row in (first, *later, *rows(flood)))
    assert first["rmr"] > 2
    assert all(row["rmr"] <= 0.05 for row in later)
    assert all(2 < row["rmr"] < 3.1 for row in rows(flood))


def test_overlays_heal_within_six_cycles() -> None:
    result = simulate("healing", levels=[50, 80], cycles=6, detection="reset")

    assert [row["failed_percent"] for row in rows(result)] == [50, 80]
    assert all(row["cycles"] is not None and row["cycles"] <= 6 for row in rows(result))
    scattered = simulate(
        "healing", levels=[98], cycles=1, nodes=300, overlay=NO_ACQUAINTANCES
    ).rows[0]
    assert len(scattered[4].split()) == 2


def test_overlay_heals_within_four_cycles_after_90_percent_fail() -> None:
    """The paper reports about four cycles. Without acquaintances, a node stays isolated."""
    scenario = {
        "nodes": 1_000,
        "stabilization_cycles": 5,
        "seed": 2,
        "levels": [90, 95],
        "cycles": 4,
    }
    scenario["warm_up"] = 5

    with_acquaintances = rows(simulate("healing", **scenario))
    without_acquaintances = rows(simulate("healing", **scenario, overlay=NO_ACQUAINTANCES))

    assert [row["reliability_by_cycle"].split()[-1] for row in with_acquaintances] == ["1.0", "1.0"]
    assert without_acquaintances[0]["cycles"] is None


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_live_contact_reconnects_isolated_survivors(seed: int) -> None:
    scenario = {"levels": [95], "cycles": 6, "nodes": 300, "seed": seed}
    alone = rows(simulate("healing", **scenario, overlay=NO_ACQUAINTANCES))[0]
    (helped,) = rows(simulate("healing", **scenario, overlay={**NO_ACQUAINTANCES, "contacts": 1}))

    assert helped["cycles"] is not None
    assert helped["reliability_by_cycle"].endswith(" 1.0")
    # Without a contact or acquaintances, an isolated node never returns.
    assert not alone["cut_off"] or alone["cycles"] is None


def test_xbot_shortens_links_and_keeps_views_full_and_connected() -> None:
    swapped = rows(simulate("links", cycles=60, overlay={"xbot": True}))
    plain = rows(simulate("links", cycles=60))

    assert [row["cycle"] for row in swapped] == list(range(0, 61, 6))
    assert swapped[0] == plain[0]
    assert 0.45 < plain[-1]["link_length"] < 0.6  # two random points are 0.52 apart
    assert swapped[-1]["link_length"] < 0.7 * plain[-1]["link_length"]
    for row in swapped:
        assert row["components"] == 1
        assert row["full"] > 0.8
    assert len(simulate("links", cycles=3).rows) == 4


def test_links_scenario_measures_its_last_cycle() -> None:
    assert rows(simulate("links", nodes=10, cycles=25))[-1]["cycle"] == 25


def test_unbiased_neighbor_shortens_paths() -> None:
    last_rows = []
    for unbiased in (0, 1):
        overlay = {"xbot": True, "unbiased": unbiased}
        last_rows.append(rows(simulate("links", nodes=200, cycles=45, overlay=overlay))[-1])

    assert last_rows[1]["average_path"] < last_rows[0]["average_path"]
    assert last_rows[1]["clustering"] < last_rows[0]["clustering"]


@pytest.mark.parametrize("kind", ["scamp_v1", "scamp_v2"])
def test_failures_scenario_supports_scamp(kind: str) -> None:
    result = simulate("failures", overlay={"kind": kind}, levels=[0, 50], stabilization_cycles=2)

    none, half = rows(result)
    assert none["later"] > 0.95
    assert half["living"] == 50
    assert 0.5 < half["later"] <= 1


def test_graph_scenario_reports_metrics_and_traffic() -> None:
    figures = dict(simulate("graph").rows)

    assert figures["components"] == 1
    assert figures["in_degree_5"] >= 90
    assert 2 < figures["average_path"] < 4
    assert figures["sent_Join"] == 99
    assert "sent_Broadcast" not in figures


def test_scenarios_with_the_same_overlay_share_a_snapshot() -> None:
    simulate("graph")
    built = dict(experiments._SNAPSHOT_CACHE)
    simulate("healing", levels=[10])

    assert built == experiments._SNAPSHOT_CACHE
    simulate("graph", seed=2)
    assert experiments._SNAPSHOT_CACHE.keys() != built.keys()


def test_progress_is_reported() -> None:
    reports: list[tuple[str, int, int]] = []

    run(parse({"kind": "broadcast", **SMALL, "seed": 3}), lambda *report: reports.append(report))

    assert reports[0] == ("join", 0, 100)
    assert ("settle", 5, 5) in reports
    assert reports[-1] == ("broadcast", 14, 14)


def test_report_does_not_depend_on_the_hash_seed() -> None:
    program = (
        "import json, sys\n"
        "from heliograph.partisan.simulator._experiments import run\n"
        "from heliograph.partisan.simulator._report import document\n"
        "from heliograph.partisan.simulator.scenario import parse\n"
        f"small = {SMALL!r}\n"
        "for kind in ('failures', 'graph'):\n"
        "    result = run(parse({'kind': kind, **small, 'levels': [70], 'latency': [5, 20]}))\n"
        "    print(json.dumps(document(result)))\n"
    )
    reports = {run_python("-c", program, PYTHONHASHSEED=seed) for seed in ("0", "1", "4711")}

    assert len(reports) == 1
    assert json.loads(reports.pop().splitlines()[0])["rows"][0]["living"] == 30


def test_result_is_formatted_as_json_and_as_a_table() -> None:
    result = simulate("healing", levels=[95], cycles=0, nodes=300, overlay=NO_ACQUAINTANCES)

    assert document(result)["scenario"]["nodes"] == 300
    assert document(result)["rows"][0]["failed_percent"] == 95
    columns, cells = table(result)
    assert columns == result.columns
    assert cells[0][3] == "–"


@pytest.mark.parametrize("kind", ["broadcast", "degree", "failures", "healing", "graph", "links"])
def test_plots_are_svg(kind: str) -> None:
    chart = svg(simulate(kind, levels=[10, 50], cycles=3))

    root = ET.fromstring(chart)
    assert root.tag == "{http://www.w3.org/2000/svg}svg"
    assert root.findtext("{http://www.w3.org/2000/svg}title")
    shapes = "rect" if kind == "graph" else "path"
    assert len(root.findall(f"{{http://www.w3.org/2000/svg}}{shapes}")) > 1


def test_plot_shows_a_single_point() -> None:
    root = ET.fromstring(svg(simulate("degree", nodes=10)))

    assert len(root.findall("{http://www.w3.org/2000/svg}circle")) == 1


def test_plot_does_not_depend_on_the_order_of_levels() -> None:
    ascending = simulate("healing", nodes=20, levels=[10, 30, 50])
    unordered = simulate("healing", nodes=20, levels=[30, 50, 10])

    assert svg(ascending) == svg(unordered)


def test_plot_without_points_is_rendered() -> None:
    result = simulate("healing", levels=[98], cycles=0, nodes=300, overlay=NO_ACQUAINTANCES)

    assert "Healing" in svg(result)
