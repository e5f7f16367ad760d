# SPDX-License-Identifier: Apache-2.0
"""`benchmarks.counts` fails on an unexplained increase, and never passes without counting."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import heliograph
from benchmarks import counts
from benchmarks.counts import __main__ as command
from benchmarks.counts.callgrind import count_instructions, parse_dumps
from benchmarks.counts.comparison import load_accepted
from benchmarks.harness import Effort
from tests.released.releases import RECORDS_DIR, Release, find_latest_release

ACCEPTED = """
[[increase]]
release = "0.3.0"
operation = "read"
max_percent = 12
reason = "One more histogram."
"""


@pytest.fixture
def compare(monkeypatch, tmp_path):
    """Run the command with the given counts, against a release in which each count is 1,000."""
    monkeypatch.setattr(command, "ACCEPTED_FILE", tmp_path / "accepted.toml")
    monkeypatch.setattr(command, "has_commit", lambda commit: True)
    monkeypatch.setattr(command, "missing_tools", list)

    def run(current, release="0.3.0", accepted=ACCEPTED):
        command.ACCEPTED_FILE.write_text(accepted, "utf-8")
        released = dict.fromkeys(current, 1000)
        monkeypatch.setattr(command, "count_both", lambda commit, groups: [released, current])
        return command.main(["--release", release])

    return run


@pytest.mark.parametrize(("instructions", "status"), [(500, 0), (1050, 0), (1051, 1)])
def test_increase_fails_above_five_percent(compare, capsys, instructions, status):
    assert compare({"span": instructions, "read": 1000}) == status
    assert capsys.readouterr().out.count("FAILED span") == status


@pytest.mark.parametrize(("instructions", "status"), [(1120, 0), (1121, 1)])
def test_accepted_increase_only_passes_up_to_its_size(compare, capsys, instructions, status):
    assert compare({"read": instructions}) == status
    assert "One more histogram." in capsys.readouterr().out


def test_accepted_increase_does_not_apply_to_another_release(compare):
    assert compare({"read": 1100}, release="0.4.0") == 1


@pytest.mark.parametrize(
    ("valid", "invalid"),
    [
        ('release = "0.3.0"', ""),
        ("max_percent = 12", ""),
        ("12", "inf"),
        ("12", "0.12"),
        ("12", '"12%"'),
        ("One more histogram.", " "),
    ],
)
def test_invalid_entry_is_a_usage_error(compare, capsys, valid, invalid):
    with pytest.raises(SystemExit, match="2"):
        compare({"read": 1000}, accepted=ACCEPTED.replace(valid, invalid))

    assert "accepted.toml" in capsys.readouterr().err


def test_committed_entries_do_not_apply_to_a_future_release():
    assert load_accepted(command.ACCEPTED_FILE, "99.0.0") == {}


@pytest.mark.parametrize(
    ("arguments", "release"),
    [([], find_latest_release()), (["--release", "0.3.0"], Release(RECORDS_DIR / "0.3.0"))],
)
def test_missing_commit_is_reported_as_unchecked(monkeypatch, tmp_path, capsys, arguments, release):
    monkeypatch.setenv("GIT_DIR", str(tmp_path))

    assert command.main(arguments) == 69

    output = capsys.readouterr().out
    assert output.startswith("couldn't check:")
    assert release.commit[:8] in output


def test_missing_valgrind_is_reported_as_unchecked(monkeypatch, tmp_path, capsys):
    monkeypatch.setattr(command, "has_commit", lambda commit: True)
    monkeypatch.setenv("PATH", str(tmp_path))

    assert command.main([]) == 69
    assert "valgrind" in capsys.readouterr().out


def test_ratios_to_the_sdk_are_not_measured_without_valgrind(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))

    rows = counts.rows(Effort())

    assert [(row.is_measured, row.threshold) for row in rows] == [(False, 0.75), (False, 1.4)]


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

        before, after = count_instructions([str(package.parent), str(tmp_path)], ["no-handlers"])

        changed = "span with an ID, no handlers"
        assert after.pop(changed) > 2 * before.pop(changed)
        assert after == pytest.approx(before, rel=0.05)

    def test_directory_without_heliograph_is_an_error(self, tmp_path):
        with pytest.raises(RuntimeError, match="is not in"):
            count_instructions([str(tmp_path)], ["no-handlers"])
