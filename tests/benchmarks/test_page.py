# SPDX-License-Identifier: Apache-2.0
"""The page of the benchmarks says what a run has found, and nothing else."""

from __future__ import annotations

import importlib
import json
from pathlib import Path
from typing import Any

import pytest

from benchmarks import page
from tests.benchmarks.support import run_module
from tests.support.processes import REPOSITORY, run_python

pytestmark = pytest.mark.slow

MEASURED = REPOSITORY / "docs" / "contributing"


def row(**changed: Any) -> dict[str, Any]:
    plain = {
        "case": "execute, 1 handler",
        "ours": 120.0,
        "baseline": "floor",
        "theirs": 100.0,
        "ratio": 1.2,
        "threshold": 1.15,
        "unit": None,
        "middle": [1.1, 1.234],
    }
    found = {**plain, **changed}
    value = found["ours"] if found["ratio"] is None else found["ratio"]
    return {**found, "met": value <= found["threshold"]}


def alone(**changed: Any) -> dict[str, Any]:
    return row(**{"baseline": None, "theirs": None, "ratio": None, "middle": None, **changed})


def part(title: str, *rows: dict[str, Any], **more: Any) -> dict[str, Any]:
    facts = {"machine": "x", "python": "CPython 3.11.7", "blinker": "1.9.0"}
    about = {"title": title, "facts": facts, "rounds": 31, "seconds": 61.4, "others": 0.01}
    return {**about, "rows": [*rows], **more}


def results(*parts: dict[str, Any], **changed: Any) -> dict[str, Any]:
    run = {
        "began": "2026-11-26T05:00:00+00:00",
        "processor": "Some Processor",
        "processors": 2,
        "kernel": "Linux 6.1",
        "commit": "0123abc",
        "rounds": 31,
        "share": 1.0,
        "seconds": 330.0,
    }
    return {"run": {**run, **changed}, "parts": {each["title"]: each for each in parts}}


def lines(text: str) -> list[str]:
    return [line.strip("| ") for line in text.splitlines() if line.startswith("| ")]


def test_page_names_the_machine_and_the_date() -> None:
    found = lines(page.markdown(results(part("The core", row()))))

    assert "CPU | Some Processor, 2 cores" in found
    assert "kernel | Linux 6.1" in found
    assert "commit | 0123abc" in found
    assert "run | 2026-11-26T05:00:00+00:00, for 5.5 minutes, in 31 rounds" in found
    assert "CPU used by other processes | 1.0 %, peak 1.0 %" in found


def test_each_part_has_its_versions_and_rows() -> None:
    rows = (row(), row(case="guard", ours=5.0, ratio=0.05))
    text = page.markdown(results(part("The core", *rows), part("A gateway", row())))

    core = text.partition("## The core\n")[2].partition("\n## ")[0]
    assert "CPython 3.11.7, blinker 1.9.0; measured in 61 s." in core
    assert lines(core) == [
        "case | heliograph | baseline | its result | ratio | IQR | threshold | result",
        "--- | ---: | --- | ---: | ---: | ---: | ---: | ---",
        "execute, 1 handler | 120 ns | floor | 100 ns | 1.2 | 1.1 to 1.23 | 1.15 | **missed**",
        "guard | 5 ns | floor | 100 ns | 0.05 | 1.1 to 1.23 | 1.15 | met",
    ]
    assert "## A gateway\n" in text


def test_missed_thresholds_come_first() -> None:
    rows = (row(), alone(case="idle", ours=2e9, threshold=1e9), row(ratio=1.0))
    text = page.markdown(results(part("The core", *rows)))

    before = text.partition("\n## ")[0]
    assert "Thresholds met: 1 of 3. Missed:" in before
    assert lines(before)[-2:] == [
        "The core | execute, 1 handler | 120 ns | floor | 100 ns | 1.2 | 1.1 to 1.23 | 1.15",
        "The core | idle | 2 s | - | - | - | - | 1 s",
    ]


def test_page_lists_no_misses_if_all_thresholds_are_met() -> None:
    text = page.markdown(results(part("The core", row(ratio=1.0))))

    assert "Thresholds met: 1 of 1.\n" in text
    assert "missed" not in text


def test_values_other_than_times_keep_their_unit() -> None:
    counted = alone(case="readings missed", ours=3, threshold=0, unit="")
    shared = alone(case="of one core", ours=12.5, threshold=25, unit="%")
    found = lines(page.markdown(results(part("A gateway", counted, shared))))

    assert "readings missed | 3 | - | - | - | - | 0 | **missed**" in found
    assert "of one core | 12.5 % | - | - | - | - | 25 % | met" in found


def test_figures_have_three_significant_digits_and_no_exponent() -> None:
    tiny = row(ratio=0.000019049, middle=None, threshold=0.005)
    cpu = alone(case="CPU", ours=9.39995, threshold=1234, unit="%")
    found = lines(page.markdown(results(part("Gateway", tiny, cpu))))

    assert "execute, 1 handler | 120 ns | floor | 100 ns | 0.000019 | - | 0.005 | met" in found
    assert "CPU | 9.4 % | - | - | - | - | 1230 % | met" in found


def test_missing_baseline_is_listed_as_not_measured() -> None:
    missing = {**alone(case="request", baseline="NATS"), "met": True}
    text = page.markdown(results(part("Cluster", row(ratio=1.0), missing, missing)))

    assert "Thresholds met: 1 of 1. Not measured: NATS.\n" in text
    assert "request | 120 ns | NATS | - | - | - | 1.15 | not measured" in lines(text)


def test_parts_measured_under_load_are_named() -> None:
    quiet, busy = part("The core", row(), others=0.05), part("A gateway", row(), others=0.06)

    assert "> **Warning:**" not in page.markdown(results(quiet))
    text = page.markdown(results(quiet, {**busy, "seconds": 3 * busy["seconds"]}))
    assert text.count("> **Warning:**") == 1
    assert "6.0 % during A gateway. The results" in text
    assert "CPU used by other processes | 5.8 %, peak 6.0 %" in lines(text)


def test_cpu_use_of_other_processes_may_be_unknown() -> None:
    text = page.markdown(results(part("The core", row()), part("A gateway", others=None)))

    assert "CPU used by other processes | unknown" in lines(text)


def test_trial_run_is_labeled() -> None:
    text = page.markdown(results(part("The core", row()), share=0.1))

    assert text.count("> **Warning:**") == 1
    assert "each round was shortened" in text


def test_failed_part_is_listed() -> None:
    failed = part("The core", failure="ImportError: no blinker")
    text = page.markdown(results(failed, part("A gateway", row(ratio=1.0))))

    assert "## The core\n\nNot measured: `ImportError: no blinker`\n" in text
    assert "Thresholds met: 1 of 1. Not measured: The core.\n" in text


def test_row_without_a_threshold_is_neither_met_nor_missed() -> None:
    informative = {**row(case="startup"), "threshold": None, "met": True}
    text = page.markdown(results(part("The core", row(ratio=1.0), informative)))

    assert "Thresholds met: 1 of 1.\n" in text
    assert "startup | 120 ns | floor | 100 ns | 1.2 | 1.1 to 1.23 | - | -" in lines(text)


def test_failing_part_does_not_stop_the_others(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    main = importlib.import_module("benchmarks.__main__")
    monkeypatch.setattr(main, "parts", lambda: ["absent", "growth"])
    file = tmp_path / "new" / "results.json"

    assert main.main(["--results", str(file), "--rounds", "1", "--share", "0.0001"]) == 1

    written = json.loads(file.read_text("utf-8"))
    assert written["parts"]["absent"]["failure"].startswith("ModuleNotFoundError")
    assert written["parts"]["growth"]["rows"]
    text = file.with_suffix(".md").read_text("utf-8")
    assert text == page.markdown(written)
    assert "Not measured: `ModuleNotFoundError" in text


def test_partial_run_does_not_update_the_page(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    main = importlib.import_module("benchmarks.__main__")
    monkeypatch.setattr(main, "parts", lambda: ["part", "other"])
    monkeypatch.setattr(main, "measure_part", lambda *_: part("Part"))
    file = tmp_path / "results.json"

    assert main.main(["--only", "part", "--results", str(file)]) == 0

    assert not file.exists()


def test_committed_page_matches_the_committed_results() -> None:
    done = run_module("benchmarks.page", MEASURED / "benchmarks.json")

    assert done.returncode == 0, done.stderr
    published = (MEASURED / "benchmarks.md").read_text("utf-8")
    assert published == done.stdout, "write both again: make bench"


def test_published_absolute_times_have_no_threshold() -> None:
    parts = json.loads((MEASURED / "benchmarks.json").read_text("utf-8"))["parts"]
    rows = [row for part in parts.values() for row in part["rows"]]
    times = [row for row in rows if row["baseline"] is None and row["unit"] is None]

    assert {row["threshold"] for row in times} == {None}


def test_every_part_is_found() -> None:
    code = "from benchmarks.__main__ import parts; print(*parts())"
    printed = run_python("-c", code, cwd=REPOSITORY)

    assert {"core", "counts", "gateway", "modboss", "otel", "partisan"} <= set(printed.split())
