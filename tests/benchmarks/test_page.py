# SPDX-License-Identifier: Apache-2.0
"""The README and both pages show the published results, and nothing else."""

from __future__ import annotations

import shutil
from dataclasses import replace
from typing import Any

import pytest

from benchmarks import __main__ as command
from benchmarks import page
from benchmarks.claims import PEERS
from benchmarks.harness import Row, amounts
from benchmarks.headlines import HEADLINES

LOSS = Row("execute(), 1 handler", 120, "blinker, 1 receiver", 100, 1.2, 0.5, middle=[1.1, 1.234])


def part(*rows: Row, **changes: Any) -> dict[str, Any]:
    return {
        "began": "2026-11-26T05:00:00+00:00",
        "processor": "Some Processor",
        "processors": 2,
        "kernel": "Linux 6.1",
        "commit": "0123abc",
        "share": 1.0,
        "title": "Core",
        "facts": {"machine": "x", "python": "CPython 3.11.7", "blinker": "1.9.0"},
        "rounds": 31,
        "seconds": 61.4,
        "others": 0.01,
        "rows": [row.to_json() for row in rows],
    } | changes


@pytest.fixture
def copied_files(monkeypatch, tmp_path):
    """Redirect the results and the pages to copies, and return the copies' paths."""
    for name in ("RESULTS_FILE", "FULL_PAGE", "SHORT_PAGE", "README"):
        monkeypatch.setattr(page, name, shutil.copy(getattr(page, name), tmp_path / name))
    return list(tmp_path.iterdir())


def test_full_page_states_the_conditions():
    text = page.full_page({"core": part(LOSS)})

    for fact in ("Some Processor", "Linux 6.1", "0123abc", "2026-11-26", "blinker 1.9.0", "1.0 %"):
        assert fact in text


@pytest.mark.parametrize(
    ("row", "cells"),
    [
        (LOSS, "100 ns | 1.2 | 1.1 to 1.2 | 1: missed | 0.5: not met"),
        (replace(LOSS, threshold=1.3), "1.3: met | 1.3: met"),
        (replace(LOSS, threshold=1.15), "1.15: couldn't check | 1.15: not met"),
        (replace(LOSS, threshold=None), "1.1 to 1.2 | - | -"),
        (Row("a", 1, "floor", 1, 0.000019049, 0.005), "0.000019 | - | - | 0.005: met"),
        (Row("a", 9.39995, None, None, None, 1234, "%"), "9.4 % | - | - | - | - | - | 1230 %: met"),
        (Row("a", 1, "NATS", None, None, 0.5), "1: couldn't check | 0.5: couldn't check"),
    ],
)
def test_full_page_shows_each_claim_and_goal(row, cells):
    assert f"| {cells} |\n" in page.full_page({"core": part(row)})


@pytest.mark.parametrize(
    ("ratio", "text"),
    [(0.0992, "0.099"), (0.896, "0.90"), (0.998, "1.0"), (12.2, "12"), (123, "120")],
)
def test_ratio_has_two_significant_digits(ratio, text):
    assert amounts(replace(LOSS, ratio=ratio))["ratio"] == text


def test_readme_and_short_page_show_the_same_figures():
    parts = {"core": part(LOSS)}
    before = "| a |\n\n## Performance\n\nText.\n\n"
    after = "\nText.\n\n## Pages\n\n| b |\n"

    readme = page.updated_readme(parts, f"{before}| stale |\n{after}")

    cells = "| 120 ns | blinker, 1 receiver | 100 ns | **1.2** |"
    assert cells in readme
    assert cells in page.short_page(parts)
    assert readme.startswith(before)
    assert readme.endswith(after)
    assert "stale" not in readme


def test_table_in_another_section_of_the_readme_is_not_replaced():
    with pytest.raises(ValueError, match="no table"):
        page.updated_readme({}, "## Performance\n\n## Pages\n\n| a |\n")


def summary_of(*rows: Row) -> str:
    return page.short_page({"core": part(*rows)}).partition("## Results")[0]


@pytest.mark.parametrize(
    ("ratio", "quartiles", "verdict"),
    [
        (0.8, [0.7, 0.9], "is faster"),
        (1.2, [1.1, 1.3], "is slower"),
        (0.97, [0.8, 1.2], "neither"),
        (1.2, None, "is slower"),
    ],
)
def test_summary_says_whether_heliograph_is_faster(ratio, quartiles, verdict):
    text = summary_of(replace(LOSS, ratio=ratio, middle=quartiles))

    assert [word for word in ("is faster", "is slower", "neither") if word in text] == [verdict]
    assert f"takes {ratio}" in text


def test_rows_of_one_sentence_give_a_range_and_must_agree():
    baseline = "prometheus_client, labels()"
    counter = Row("increment a counter", 120, baseline, 100, 1.2, None, middle=[1.1, 1.3])
    gauge = Row("set a gauge", 75, baseline, 100, 0.75, None, middle=[0.7, 0.8])

    text = summary_of(counter, gauge)

    assert "0.75 to 1.2 times" in text
    assert "neither" in text


def test_missing_baseline_is_named_and_has_no_sentence():
    row = replace(LOSS, theirs=None, ratio=None, middle=None)

    assert "blinker" not in summary_of(row)
    assert "Not measured: blinker" in page.short_page({"core": part(row)})


@pytest.mark.parametrize(("others", "is_noisy"), [(None, False), (0.05, False), (0.06, True)])
def test_part_measured_under_load_is_named(others, is_noisy):
    assert ("noise to: Core" in page.short_page({"core": part(others=others)})) == is_noisy


@pytest.mark.slow
@pytest.mark.usefixtures("copied_files")
def test_failing_part_does_not_stop_the_others(monkeypatch):
    monkeypatch.setattr(command, "parts", lambda: ["absent", "growth"])

    assert command.main(["--publish", "--rounds", "1", "--share", "0.0001"]) == 1

    assert page.load_results().keys() == {"absent", "growth"}
    assert page.load_results()["growth"]["rows"]
    assert "Not measured: `ModuleNotFoundError" in page.FULL_PAGE.read_text("utf-8")
    assert "shortened" in page.SHORT_PAGE.read_text("utf-8")


@pytest.mark.medium
@pytest.mark.usefixtures("copied_files")
def test_part_is_saved_alongside_the_others_even_if_rendering_fails(monkeypatch):
    monkeypatch.setattr(command, "measure_part", lambda *_: part(LOSS))
    before = page.load_results()
    page.README.unlink()

    with pytest.raises(FileNotFoundError):
        command.main(["--only", "core", "--publish"])

    assert page.load_results()["core"] == part(LOSS)
    assert page.load_results()["otel"] == before["otel"]


@pytest.mark.medium
def test_run_changes_no_file_by_default(monkeypatch, copied_files):
    monkeypatch.setattr(command, "measure_part", lambda *_: part(LOSS))
    before = [path.read_bytes() for path in copied_files]

    assert command.main(["--only", "core"]) == 0

    assert [path.read_bytes() for path in copied_files] == before


def test_committed_pages_match_the_committed_results(copied_files):
    before = [path.read_text("utf-8") for path in copied_files]

    page.write_pages()

    after = [path.read_text("utf-8") for path in copied_files]
    assert after == before, "run `python -m benchmarks.page`"


@pytest.mark.slow  # only a full run can fix a failure, so this is checked before a release
def test_published_results_have_every_headline_and_peer_and_consistent_ratios():
    rows = page.all_rows(page.load_results())

    published = {(row.case, row.baseline) for row in rows}
    assert {(headline.case, headline.baseline) for headline in HEADLINES} - published == set()
    for peer in PEERS:
        assert any(row.claim and str(row.baseline).startswith(peer) for row in rows), peer
    for row in rows:
        if row.ours and row.theirs:
            assert row.ratio == pytest.approx(row.ours / row.theirs), row.case


def test_published_absolute_times_have_no_goal():
    rows = page.all_rows(page.load_results())

    assert {row.threshold for row in rows if row.baseline is None and row.unit is None} == {None}


def test_every_part_is_found():
    assert {"core", "gateway", "modboss", "otel", "partisan", "startup"} <= set(command.parts())
