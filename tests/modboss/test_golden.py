# SPDX-License-Identifier: Apache-2.0
"""The recorded ModBoss scenarios pass, and the comparison detects any deviation."""

from __future__ import annotations

import copy
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.modboss.golden.__main__ import main
from tests.modboss.golden.checks import check_file, check_scenario
from tests.modboss.golden.comparison import compare_run
from tests.modboss.golden.runner import RunRecord, run_scenario
from tests.modboss.golden.tagged_json import Atom, Tuple, find_differences, from_json
from tests.support.processes import REPOSITORY

FILE = Path(__file__).parents[1] / "data" / "modboss" / "golden.jsonl"
SCENARIOS: list[dict[str, Any]] = [
    json.loads(line) for line in FILE.read_text(encoding="utf-8").splitlines()
]
REQUIRED = [scenario for scenario in SCENARIOS if scenario["demand"] != "no"]


@pytest.mark.thorough
def test_golden_scenarios_match_their_recordings() -> None:
    results = list(check_file(FILE))

    assert {check.scenario: check.differences for check in results if check.differences} == {}
    assert Counter(check.is_required for check in results) == {True: 327, False: 33}


# -- Mutated recordings ----------------------------------------------------------------------------

Mutation = Callable[[dict[str, Any]], bool]
"""Mutates part of a recording, and returns False if the recording has no such part."""


def result(recorded: dict[str, Any]) -> bool:
    kind = next(iter(recorded["result"]))
    recorded["result"] = {"error": "another"} if kind == "ok" else {"ok": "another"}
    return True


def result_value(recorded: dict[str, Any]) -> bool:
    outcome = recorded["result"]
    if "ok" in outcome:
        outcome["ok"] = [outcome["ok"]]
    elif "error" in outcome:
        outcome["error"] = {"is": outcome["error"]}
    elif "message" in outcome["raise"]:
        outcome["raise"]["message"] += "!"
    elif "value" in outcome["raise"]:
        outcome["raise"]["value"] = "another"
    else:
        outcome["raise"]["kind"] = "exit"
        outcome["raise"]["value"] = 1
    return True


def callback_count(recorded: dict[str, Any]) -> bool:
    for callback in recorded["callbacks"][-1:]:
        callback[2] = [callback[2], "more"]
    return bool(recorded["callbacks"])


def callback_address(recorded: dict[str, Any]) -> bool:
    for callback in recorded["callbacks"][:1]:
        callback[1] += 1
    return bool(recorded["callbacks"])


def callback_missing(recorded: dict[str, Any]) -> bool:
    return _drop(recorded, "callbacks", "C")


def codec_value(recorded: dict[str, Any]) -> bool:
    for call in recorded["codec_calls"][:1]:
        call[2] = [call[2]]
    return bool(recorded["codec_calls"])


def codec_metadata(recorded: dict[str, Any]) -> bool:
    for call in recorded["codec_calls"][-1:]:
        call[3] = {"name": "another"}
    return bool(recorded["codec_calls"])


def codec_call_missing(recorded: dict[str, Any]) -> bool:
    return _drop(recorded, "codec_calls", "K")


def event_name(recorded: dict[str, Any]) -> bool:
    for event in recorded["events"][-1:]:
        event["event"][1] = "another"
    return bool(recorded["events"])


def event_missing(recorded: dict[str, Any]) -> bool:
    return _drop(recorded, "events", "E")


def event_measurement(recorded: dict[str, Any]) -> bool:
    measured = [event["measurements"] for event in recorded["events"] if event["measurements"]]
    for measurements in measured[-1:]:
        first = next(iter(measurements))
        measurements[first] += 1
    return bool(measured)


def event_measurement_keys(recorded: dict[str, Any]) -> bool:
    for event in recorded["events"][:1]:
        event["measurement_keys"].append("another")
    return bool(recorded["events"])


def event_metadata(recorded: dict[str, Any]) -> bool:
    for event in recorded["events"][:1]:
        event["metadata"]["context"] = {"another": 1}
    return bool(recorded["events"])


def event_names(recorded: dict[str, Any]) -> bool:
    for event in recorded["events"][-1:]:
        event["metadata"]["names"] = [*event["metadata"]["names"], "another"]
    return bool(recorded["events"])


def event_result(recorded: dict[str, Any]) -> bool:
    with_result = [event for event in recorded["events"] if "result" in event["metadata"]]
    for event in with_result[:1]:
        event["metadata"]["result"] = {"ok": "another"}
    # With the demand `fix`, the comparison replaces the operation's result.
    return bool(with_result) and not (recorded["demand"] == "fix" and len(with_result) == 1)


def event_metadata_keys(recorded: dict[str, Any]) -> bool:
    for event in recorded["events"][-1:]:
        event["metadata_keys"].remove("schema")
    return bool(recorded["events"])


def event_span(recorded: dict[str, Any]) -> bool:
    for event in recorded["events"][-1:]:
        event["span"] = 1000
    return bool(recorded["events"])


def event_kind(recorded: dict[str, Any]) -> bool:
    left = [event["metadata"] for event in recorded["events"] if "kind" in event["metadata"]]
    for metadata in left[-1:]:
        metadata["kind"] = "cancelled"
    return bool(left)


def event_reason(recorded: dict[str, Any]) -> bool:
    left = [event["metadata"] for event in recorded["events"] if "kind" in event["metadata"]]
    for metadata in left[-1:]:
        metadata["reason"] = {"$exception": {"type": "RuntimeError", "message": "another"}}
    return bool(left)


def timeline_order(recorded: dict[str, Any]) -> bool:
    timeline: list[str] = recorded["timeline"]
    if len(timeline) < 2:
        return False
    timeline[0], timeline[1] = timeline[1], timeline[0]
    return timeline[0][0] != "K" or timeline[1][0] != "K"


def timeline_missing(recorded: dict[str, Any]) -> bool:
    timeline: list[str] = recorded["timeline"]
    return bool(timeline) and bool(timeline.pop())


def warnings(recorded: dict[str, Any]) -> bool:
    recorded["warnings"] += 1
    return True


def _drop(recorded: dict[str, Any], what: str, letter: str) -> bool:
    if not recorded[what]:
        return False
    recorded[what].pop()
    recorded["timeline"].remove(f"{letter}{len(recorded[what])}")
    return True


MUTATIONS: list[Mutation] = [
    result,
    result_value,
    callback_count,
    callback_address,
    callback_missing,
    codec_value,
    codec_metadata,
    codec_call_missing,
    event_name,
    event_missing,
    event_measurement,
    event_measurement_keys,
    event_metadata,
    event_names,
    event_result,
    event_metadata_keys,
    event_span,
    event_kind,
    event_reason,
    timeline_order,
    timeline_missing,
    warnings,
]


def mutate_scenario(scenario: dict[str, Any], change: Mutation) -> dict[str, Any] | None:
    """Return a copy with all its outcomes mutated, or None if the mutation doesn't apply."""
    other = copy.deepcopy(scenario)
    if "result_if_fixed" in other:
        other["result"] = other["result_if_fixed"]
    alternatives = [{**other, **outcome} for outcome in other.get("alts", [])]
    applied = [change(outcome) for outcome in (other, *alternatives)]
    if not all(applied):
        return None
    if "result_if_fixed" in other:
        other["result_if_fixed"] = other["result"]
    if alternatives:
        other["alts"] = alternatives
    return other


@pytest.fixture(scope="module")
def runs() -> list[tuple[dict[str, Any], RunRecord]]:
    return [(scenario, run_scenario(scenario, "sync")) for scenario in REQUIRED]


@pytest.mark.slow
@pytest.mark.parametrize("change", MUTATIONS, ids=lambda change: change.__name__)
def test_scenario_fails_if_its_recording_is_mutated(
    runs: list[tuple[dict[str, Any], RunRecord]], change: Mutation
) -> None:
    passed = []
    tried = 0
    for scenario, record in runs:
        other = mutate_scenario(scenario, change)
        if other is not None:
            tried += 1
            if not compare_run(other, record):
                passed.append(scenario["id"])

    assert passed == []
    assert tried


# -- Mutated runs ----------------------------------------------------------------------------------


def mutated_runs(record: RunRecord) -> Iterator[tuple[str, RunRecord]]:
    """Yield copies of a run in which one part is changed, omitted or duplicated."""
    yield "result", RunRecord(object(), record.trace, record.warnings)
    yield "warnings", RunRecord(record.result, record.trace, record.warnings + 1)
    for index, entry in enumerate(record.trace):
        without = [*record.trace[:index], *record.trace[index + 1 :]]
        yield f"without {entry}", RunRecord(record.result, without, record.warnings)
        twice = [*record.trace[: index + 1], *record.trace[index:]]
        yield f"twice {entry}", RunRecord(record.result, twice, record.warnings)


@pytest.mark.slow
def test_scenario_fails_if_its_run_is_mutated(
    runs: list[tuple[dict[str, Any], RunRecord]],
) -> None:
    for scenario, record in runs:
        for what, other in mutated_runs(record):
            assert compare_run(scenario, other), f"{scenario['id']}: {what}"


def test_reordered_batches_of_one_type_fail() -> None:
    scenario = next(recorded for recorded in REQUIRED if recorded["id"] == "gap.four_types_zero")
    record = run_scenario(scenario, "sync")
    calls = [index for index, entry in enumerate(record.trace) if entry.kind == "C"]
    first, second = (slice(index - 1, index + 2) for index in calls[:2])
    trace = list(record.trace)
    trace[first], trace[second] = record.trace[second], record.trace[first]

    assert compare_run(scenario, record) == []
    assert compare_run(scenario, RunRecord(record.result, trace, record.warnings))


def test_invalid_scenario_counts_as_failure() -> None:
    scenario = copy.deepcopy(REQUIRED[0])
    scenario["schema"]["mappings"][0]["mode"] = "x"
    assert "cannot be run" in check_scenario(scenario).differences[0]

    unknown = {**REQUIRED[0], "demand": "perhaps"}
    assert "unknown" in check_scenario(unknown).differences[0]


# -- The command -----------------------------------------------------------------------------------


@pytest.fixture
def write_scenarios(tmp_path: Path) -> Callable[[str, list[dict[str, Any]]], str]:
    def write(name: str, scenarios: list[dict[str, Any]]) -> str:
        file = tmp_path / name
        file.write_text("\n".join(map(json.dumps, scenarios)), encoding="utf-8")
        return str(file)

    return write


@pytest.mark.medium
def test_command_counts_scenarios(
    write_scenarios: Callable[[str, list[dict[str, Any]]], str], capsys: pytest.CaptureFixture[str]
) -> None:
    few = [*REQUIRED[:7], *(scenario for scenario in SCENARIOS if scenario["demand"] == "no")]

    assert (
        main([write_scenarios("few.jsonl", few), write_scenarios("one.jsonl", REQUIRED[:1])]) == 0
    )
    assert capsys.readouterr().out == "41 scenarios: 8 passed, 0 failed, 33 not demanded\n"


@pytest.mark.medium
def test_command_shows_the_first_differences(
    write_scenarios: Callable[[str, list[dict[str, Any]]], str], capsys: pytest.CaptureFixture[str]
) -> None:
    broken = [{**scenario, "warnings": 7, "callbacks": []} for scenario in REQUIRED[:12]]

    assert (
        main([write_scenarios("broken.jsonl", broken), write_scenarios("one.jsonl", REQUIRED[:1])])
        == 1
    )
    out = capsys.readouterr().out
    assert "FAILED read.single.holding_register\n    sync: timeline" in out
    assert "and 2 more failed" in out
    assert out.endswith("13 scenarios: 1 passed, 12 failed, 0 not demanded\n")


@pytest.mark.medium
def test_command_runs_as_a_module_and_fails_without_scenarios(tmp_path: Path) -> None:
    empty = tmp_path / "empty.jsonl"
    empty.touch()
    completed = subprocess.run(
        [sys.executable, "-m", "tests.modboss.golden", str(empty)],
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        check=False,
    )

    assert (completed.returncode, completed.stdout) == (
        1,
        "0 scenarios: 0 passed, 0 failed, 0 not demanded\n",
    )


# -- Values ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("recorded", "value"),
    [
        ({"$atom": "nil"}, None),
        ({"$atom": "on"}, Atom("on")),
        ({"$tuple": [{"$atom": "ok"}, 1]}, Tuple((Atom("ok"), 1))),
        ({"$map": [[{"$atom": "a"}, 1], [2, 3]]}, {"a": 1, 2: 3}),
        ({"$keyword": [["a", 1]]}, [("a", 1)]),
        ({"$string": "text"}, "text"),
        ({"$bytes": "00ff"}, b"\x00\xff"),
        ({"$range": [1, 3]}, range(1, 4)),
        ({"$repeat": [0, 3]}, [0, 0, 0]),
        ({"a": {"$atom": "b"}}, {"a": Atom("b")}),
        ([1.5, True, None], [1.5, True, None]),
    ],
)
def test_tagged_json_converts_to_python_values(recorded: Any, value: Any) -> None:
    assert from_json(recorded) == value
    assert find_differences(from_json(recorded), value) == []


def test_unknown_tag_is_rejected() -> None:
    with pytest.raises(ValueError, match="colour"):
        from_json({"$colour": "red"})


@pytest.mark.parametrize(
    ("expected", "actual"),
    [
        (1, True),
        (0, False),
        (1, 1.0),
        ("on", Atom("on")),
        (Atom("on"), Atom("off")),
        ([1], [1, 2]),
        ([1, 2], [1, 3]),
        (Tuple((1,)), [1]),
        (Tuple((1,)), Tuple((2,))),
        ({"a": 1}, {}),
        ({}, {"a": 1}),
        ({"a": 1}, {"a": 2}),
        (None, 0),
    ],
)
def test_comparison_detects_different_values_and_types(expected: Any, actual: Any) -> None:
    assert find_differences(expected, actual)


def test_recorded_atom_matches_a_string() -> None:
    assert find_differences(Atom("coil"), "coil") == []
