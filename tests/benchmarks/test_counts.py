# SPDX-License-Identifier: Apache-2.0
"""`benchmarks.counts` fails on an exceeded budget, and never passes without counting."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import heliograph
from benchmarks.counts import __main__ as command
from benchmarks.counts.budgets import Budgets
from benchmarks.counts.callgrind import count_instructions, parse_dumps
from benchmarks.counts.measurements import GROUPS, Result
from tests.support.processes import REPOSITORY

MEMORY = Result("memory", "gateway", 60, "MiB", 30)


def request(instructions: float, baseline: float = 100) -> Result:
    return Result("web", "request", instructions, "k", baseline, goal=1)


@pytest.fixture
def run_with(monkeypatch, tmp_path):
    """Run the command with the given results, after recording `request(1000)` and `MEMORY`."""
    monkeypatch.setattr(command, "BUDGETS_FILE", tmp_path / "budgets.toml")
    monkeypatch.setattr(command, "missing_tools", list)

    def run(results, *arguments):
        monkeypatch.setattr(command, "measure", lambda groups: results)
        return command.main(list(arguments))

    assert run([request(1000), MEMORY], "--record") == 0
    return run


@pytest.mark.parametrize(("instructions", "status"), [(500, 0), (1030, 0), (1031, 1)])
def test_increase_fails_above_three_percent(run_with, capsys, instructions, status):
    assert run_with([request(instructions), MEMORY]) == status
    assert capsys.readouterr().out.count("FAILED request") == status


def test_small_increases_add_up_to_a_failure(run_with):
    assert [run_with([request(count), MEMORY]) for count in (1020, 1040)] == [0, 1]


def test_budget_is_relative_to_the_baseline(run_with):
    assert run_with([request(2000, baseline=200), MEMORY]) == 0


def test_result_without_a_budget_fails(run_with):
    assert run_with([request(1000), MEMORY, Result("web", "new", 1, "k")]) == 1


def test_budget_without_a_result_fails_if_its_group_is_selected(run_with):
    assert run_with([MEMORY]) == 1
    assert run_with([MEMORY], "--only", "memory") == 0


def test_recording_one_group_keeps_the_others(run_with):
    run_with([request(2000)], "--record", "--only", "web")

    budgets = Budgets.load(command.BUDGETS_FILE)
    assert budgets.groups == {"memory": {"gateway": 2.06}, "web": {"request": 20.6}}


def test_another_python_is_unchecked_until_all_budgets_are_recorded(run_with, monkeypatch, capsys):
    monkeypatch.setattr("platform.python_version", lambda: "3.99.0")

    assert run_with([request(1000), MEMORY]) == 69
    assert "couldn't check:" in capsys.readouterr().out
    assert run_with([MEMORY], "--record", "--only", "memory") == 69
    assert run_with([MEMORY], "--record") == 0
    assert run_with([MEMORY]) == 0


@pytest.mark.parametrize("limit", ["inf", "nan", "0", '"3%"', ""])
def test_invalid_budget_is_a_usage_error(run_with, capsys, limit):
    path = command.BUDGETS_FILE
    path.write_text(path.read_text("utf-8").replace("= 2.06", f"= {limit}"), "utf-8")

    with pytest.raises(SystemExit, match="2"):
        run_with([MEMORY])

    assert "budgets.toml" in capsys.readouterr().err


def test_committed_budgets_cover_every_group_with_the_pinned_sdk():
    budgets = Budgets.load(command.BUDGETS_FILE)
    pins = (REPOSITORY / "constraints.txt").read_text("utf-8").split()

    assert budgets.groups.keys() == set(GROUPS)
    assert budgets.environment.split()[-1] in pins, "run `make counts ARGS=--record`"


def test_missing_valgrind_is_reported_as_unchecked(monkeypatch, tmp_path, capsys):
    monkeypatch.setenv("PATH", str(tmp_path))

    assert command.main([]) == 69
    assert "valgrind" in capsys.readouterr().out


def test_count_is_the_lowest_round_per_call():
    rounds = [("span", 900), ("span: export", 5000), ("span", 700), ("span: export", 6000)]
    dumps = [f"desc: Trigger: Client Request: {name}\ntotals: {total}\n" for name, total in rounds]

    assert parse_dumps(dumps) == {"span": 7, "span: export": 50}


@pytest.mark.slow
class TestWithValgrind:
    @pytest.fixture(autouse=True)
    def _require_tools(self, foreign_tool):
        foreign_tool("valgrind", "valgrind")
        foreign_tool("cc", "gcc")

    def test_added_work_is_counted_for_its_own_operation_and_installation(self, tmp_path):
        package = Path(heliograph.__file__).parent
        copy = shutil.copytree(package, tmp_path / "heliograph")
        with (copy / "__init__.py").open("a", encoding="utf-8") as source:
            source.write('\nattach("extra", "probe.pay.stop", lambda *_: sum(range(1000)))\n')

        [before] = count_instructions(str(package.parent), ["no-handlers"]).values()
        [after] = count_instructions(str(tmp_path), ["no-handlers"]).values()

        changed = "span with an ID, no handlers"
        assert after.pop(changed) > 2 * before.pop(changed)
        assert after == pytest.approx(before, rel=0.05)

    def test_directory_without_heliograph_is_an_error(self, tmp_path):
        with pytest.raises(RuntimeError, match="is not in"):
            count_instructions(str(tmp_path), ["no-handlers"])
