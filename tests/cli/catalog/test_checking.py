# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.cli import RunCli

CallJson = Callable[..., Any]


@pytest.fixture
def edit(workdir: Path) -> Callable[..., Path]:
    """Return a function that copies shop.yaml to another name, with replacements."""

    def write(name: str, *pairs: tuple[str, str]) -> Path:
        text = (workdir / "shop.yaml").read_text("utf-8")
        for old, new in pairs:
            assert old in text
            text = text.replace(old, new)
        path = workdir / name
        path.write_text(text, encoding="utf-8")
        return path

    return write


Edit = Callable[..., Path]


class TestCheck:
    def test_valid_catalog_has_no_problems(self, run_cli: RunCli) -> None:
        result = run_cli("catalog", "check", "shop.yaml")

        assert result.exit_code == 0
        assert result.stdout == ""
        assert result.stderr == "1 catalog: no problems found\n"

    def test_all_errors_are_reported_with_their_locations(
        self, run_cli: RunCli, edit: Edit
    ) -> None:
        edit(
            "bad.yaml",
            ("type: string", "type: strng"),
            ("metadata: [order]", "metadata: [oder]"),
            ("version: 1.0.0", "version: one"),
            ("instrument: counter", "instrument: countr"),
            ("renamed_to: shop.order.placed", "renamed_to: shop.order.plaecd"),
        )

        result = run_cli("catalog", "check", "bad.yaml")

        assert result.exit_code == 3
        lines = result.stdout.splitlines()
        assert len(lines) == 5
        assert all(line.startswith("bad.yaml:") and ": error: " in line for line in lines)
        assert lines[1].startswith("bad.yaml:6:11: error: unknown type 'strng'")
        assert result.stderr == "1 catalog: 5 errors\n"

    def test_two_versions_of_a_catalog_conflict(self, run_cli: RunCli, edit: Edit) -> None:
        edit("shop-1.1.yaml", ("version: 1.0.0", "version: 1.1.0"))

        result = run_cli("catalog", "check", "shop.yaml", "shop-1.1.yaml")

        assert result.exit_code == 3
        assert "shop-1.1.yaml: catalog 'shop' is already declared in shop.yaml" in result.stdout
        assert run_cli("catalog", "check", "shop.yaml", "./shop.yaml").exit_code == 0

    def test_hint_about_a_secret_name_passes_a_strict_check(
        self, run_cli: RunCli, edit: Edit
    ) -> None:
        edit("keyed.yaml", ("type: string", "type: string, key: api_key"))

        result = run_cli("catalog", "check", "keyed.yaml", "--strict")

        assert result.exit_code == 0
        assert "[field-secret]" in result.stdout
        assert result.stderr == "1 catalog: 1 info\n"

    def test_findings_name_their_rule(self, run_cli: RunCli, edit: Edit) -> None:
        edit("odd.yaml", ("shop.order.id", "server.rack"), (", examples: [A1]", ""))

        result = run_cli("catalog", "check", "odd.yaml")

        assert result.exit_code == 0
        warning, info = result.stdout.splitlines()
        assert warning.startswith("odd.yaml:6:3: warning: attribute 'server.rack' extends the")
        assert warning.endswith("name it 'shop.order' [attribute-namespace]")
        assert info.startswith("odd.yaml:6:3: info: field 'order' has neither examples nor values")
        assert info.endswith(" [field-example]")
        assert result.stderr == "1 catalog: 1 warning, 1 info\n"

    @pytest.mark.thorough
    @pytest.mark.parametrize(
        ("attribute", "options", "code"),
        [
            ("Bad.Name", [], 1),
            ("Bad.Name", ["--ignore", "attribute-name"], 0),
            ("server.rack", [], 0),
            ("server.rack", ["--strict"], 1),
            ("server.rack", ["--strict", "--ignore", "attribute-namespace:server.rack"], 0),
            ("server.rack", ["--strict", "--ignore", "attribute-namespace:server.x"], 1),
            ("store.order", ["--strict"], 0),
        ],
    )
    def test_exit_code_reflects_the_findings(
        self, run_cli: RunCli, edit: Edit, attribute: str, options: list[str], code: int
    ) -> None:
        edit("odd.yaml", ("shop.order.id", attribute))

        assert run_cli("catalog", "check", "odd.yaml", *options).exit_code == code

    def test_unknown_rule_is_a_usage_error(self, run_cli: RunCli) -> None:
        result = run_cli("catalog", "check", "shop.yaml", "--ignore", "metric-toatl")

        assert result.exit_code == 2
        assert "did you mean 'metric-total'" in result.stderr

    @pytest.mark.thorough
    def test_summary_counts_the_problems_of_all_catalogs(self, run_cli: RunCli, edit: Edit) -> None:
        edit("bad.yaml", ("type: string", "type: strng"))
        edit("odd.yaml", ("shop.order.id", "server.rack"))

        result = run_cli("catalog", "check", "odd.yaml", "bad.yaml", "shop.yaml")

        assert result.exit_code == 3
        assert result.stderr == "3 catalogs: 1 error, 1 warning\n"

    @pytest.mark.medium
    def test_installed_catalogs_are_checked_by_name(self, run_cli: RunCli) -> None:
        assert run_cli("catalog", "check", "heliograph", "partisan", "--strict").exit_code == 0

    def test_missing_file_is_an_io_error(self, run_cli: RunCli) -> None:
        assert run_cli("catalog", "check", "nowhere.yaml").exit_code == 4

    def test_directory_is_an_io_error(self, run_cli: RunCli, workdir: Path) -> None:
        (workdir / "dir.yaml").mkdir()

        result = run_cli("catalog", "check", "dir.yaml")

        assert result.exit_code == 4
        assert result.stderr == "heliograph: Is a directory: dir.yaml\n"

    def test_unreadable_file_is_an_io_error(
        self, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr("os.access", lambda *_: False)

        result = run_cli("catalog", "check", "shop.yaml")

        assert result.exit_code == 4
        assert result.stderr == "heliograph: Permission denied: shop.yaml\n"

    def test_catalog_is_required_outside_a_project(self, run_cli: RunCli) -> None:
        result = run_cli("catalog", "check")

        assert result.exit_code == 2
        assert "specify a catalog to check" in result.stderr

    @pytest.mark.thorough
    def test_project_catalogs_and_ignore_setting_are_the_default(
        self, run_cli: RunCli, edit: Edit, workdir: Path
    ) -> None:
        edit("odd.yaml", ("shop.order.id", "server.rack"))
        (workdir / "pyproject.toml").write_text(
            '[tool.heliograph]\nignore = ["attribute-namespace:server.rack"]\n'
            '[[tool.heliograph.catalogs]]\ncatalog = "odd.yaml"\n'
        )

        result = run_cli("catalog", "check", "--strict")

        assert result.exit_code == 0
        assert result.stderr == "1 catalog: no problems found\n"

    def test_conflicting_project_catalogs_are_an_error(
        self, run_cli: RunCli, edit: Edit, workdir: Path
    ) -> None:
        edit("other.yaml")
        (workdir / "pyproject.toml").write_text(
            '[[tool.heliograph.catalogs]]\ncatalog = "shop.yaml"\n'
            '[[tool.heliograph.catalogs]]\ncatalog = "other.yaml"\n'
        )

        assert run_cli("catalog", "check").exit_code == 3
        assert run_cli("catalog", "check", "shop.yaml", "other.yaml").exit_code == 3

    def test_json_output_has_catalogs_errors_and_findings(
        self, run_cli_json: CallJson, edit: Edit
    ) -> None:
        edit("bad.yaml", ("type: string", "type: strng"))
        edit("odd.yaml", ("shop.order.id", "Bad.Name"))

        document = run_cli_json("catalog", "check", "bad.yaml", "odd.yaml", code=3)

        assert document["command"] == "catalog check"
        assert [catalog["name"] for catalog in document["catalogs"]] == ["shop"]
        [fault] = document["faults"]
        assert (fault["file"], fault["line"], fault["column"]) == ("bad.yaml", 6, 11)
        assert fault["message"].startswith("unknown type 'strng'")
        assert fault["fix"] == "did you mean 'string' or 'string[]'?"
        [finding] = document["findings"]
        assert finding["message"].startswith("attribute name 'Bad.Name' violates")
        assert {**finding, "message": ""} == {
            "level": "error",
            "rule": "attribute-name",
            "subject": "Bad.Name",
            "message": "",
            "file": "odd.yaml",
            "line": 6,
            "column": 3,
        }

    @pytest.mark.medium
    def test_error_without_a_file_has_a_null_location_in_json(self, run_cli_json: CallJson) -> None:
        [fault] = run_cli_json("catalog", "check", "uninstalled", code=3)["faults"]

        assert (fault["file"], fault["line"], fault["column"]) == (None, None, None)

    @pytest.mark.medium
    def test_error_without_a_file_is_printed_without_a_location(self, run_cli: RunCli) -> None:
        result = run_cli("catalog", "check", "uninstalled")

        assert result.stdout.startswith("error: no catalog 'uninstalled' is installed; ")

    def test_levels_are_colored_in_a_terminal(
        self, run_cli: RunCli, edit: Edit, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setenv("FORCE_COLOR", "1")
        monkeypatch.setenv("COLUMNS", "200")
        edit("odd.yaml", ("shop.order.id", "Bad.Name"))

        assert "\x1b[1;31merror: " in run_cli("catalog", "check", "odd.yaml").stdout


class TestDiff:
    def test_identical_catalogs_have_no_changes(self, run_cli: RunCli) -> None:
        result = run_cli("catalog", "diff", "shop.yaml", "shop.yaml")

        assert (result.exit_code, result.stdout) == (0, "")
        assert result.stderr == "nothing changed\n"

    @pytest.mark.thorough
    @pytest.mark.parametrize(
        ("change", "version", "options", "code", "summary"),
        [
            (
                ("metadata: [order]", "metadata: []"),
                "1.0.1",
                [],
                1,
                (
                    "1 breaking; version 1.0.1 does not cover these changes, expected at least "
                    "2.0.0 after 1.0.0\n"
                ),
            ),
            (
                ("metadata: [order]", "metadata: []"),
                "2.0.0",
                ["--strict"],
                1,
                (
                    "1 breaking; version 2.0.0 covers these changes\n"
                    "To accept the breaking changes, pass --allow-versioned-breaks.\n"
                ),
            ),
            (
                ("events:\n", "events:\n  shop.x: {brief: X}\n"),
                "1.0.1",
                [],
                0,
                (
                    "1 additive; version 1.0.1 does not cover these changes, expected at least "
                    "1.1.0 after 1.0.0\n"
                ),
            ),
            (
                ("events:\n", "events:\n  shop.x: {brief: X}\n"),
                "1.0.1",
                ["--strict"],
                1,
                (
                    "1 additive; version 1.0.1 does not cover these changes, expected at least "
                    "1.1.0 after 1.0.0\n"
                ),
            ),
            (
                ("brief: A shop", "brief: Shop"),
                "1.0.1",
                ["--strict"],
                0,
                "1 patch; version 1.0.1 covers these changes\n",
            ),
        ],
    )
    def test_summary_and_exit_code_reflect_impact_and_version(
        self,
        run_cli: RunCli,
        edit: Edit,
        change: tuple[str, str],
        version: str,
        options: list[str],
        code: int,
        summary: str,
    ) -> None:
        edit("new.yaml", change, ("version: 1.0.0", f"version: {version}"))

        result = run_cli("catalog", "diff", "shop.yaml", "new.yaml", *options)

        assert result.exit_code == code
        assert result.stderr == summary

    @pytest.mark.parametrize(("version", "code"), [("2.0.0", 0), ("1.1.0", 1), ("1.0.0", 1)])
    def test_allow_versioned_breaks_requires_a_major_version(
        self, run_cli: RunCli, edit: Edit, version: str, code: int
    ) -> None:
        edit("new.yaml", ("metadata: [order]", "metadata: []"), ("1.0.0", version))

        result = run_cli("catalog", "diff", "shop.yaml", "new.yaml", "--allow-versioned-breaks")

        assert result.exit_code == code
        assert result.stdout.startswith("breaking: ")

    def test_every_change_has_its_reason(self, run_cli: RunCli, edit: Edit) -> None:
        edit(
            "new.yaml",
            ("metadata: [order]", "metadata: []"),
            ("brief: A shop", "brief: Shop"),
            ("events:\n", "events:\n  shop.x: {brief: X}\n"),
        )

        result = run_cli("catalog", "diff", "shop.yaml", "new.yaml")

        breaking, additive, patch = result.stdout.splitlines()
        assert breaking.startswith("breaking: events.shop.order.placed.metadata.order: removed: ")
        assert additive == "additive: events.shop.x: added"
        assert patch == "patch: brief: reworded"

    def test_json_output_has_the_impact_versions_and_changes(
        self, run_cli_json: CallJson, edit: Edit
    ) -> None:
        edit("new.yaml", ("brief: A shop", "brief: Shop"))

        assert run_cli_json("catalog", "diff", "shop.yaml", "new.yaml") == {
            "version": 2,
            "command": "catalog diff",
            "impact": "patch",
            "old_version": "1.0.0",
            "new_version": "1.0.0",
            "suggested_version": "1.0.1",
            "version_fits": False,
            "changes": [{"impact": "patch", "path": "brief", "reason": "reworded"}],
        }

    def test_invalid_catalog_is_an_error(self, run_cli: RunCli, edit: Edit) -> None:
        edit("bad.yaml", ("type: string", "type: strng"))

        result = run_cli("catalog", "diff", "shop.yaml", "bad.yaml")

        assert result.exit_code == 3
        assert result.stderr.startswith("heliograph: bad.yaml:6:11: unknown type 'strng'")


SOURCE = """\
import heliograph
heliograph.execute("shop.order.placed", {"items": 1}, {"order": "A1"})
"""


class TestScan:
    @pytest.fixture(autouse=True)
    def source(self, workdir: Path) -> Path:
        path = workdir / "src" / "shop.py"
        path.parent.mkdir()
        path.write_text(SOURCE)
        return path

    @pytest.mark.medium
    def test_unknown_events_fail(self, run_cli: RunCli) -> None:
        result = run_cli("catalog", "scan", "src")

        assert result.exit_code == 1
        assert result.stdout == (
            "src/shop.py:2:1: error: the event 'shop.order.placed' is not declared in any "
            "catalog; declare it, or specify the catalog that does [unknown-event]\n"
        )
        assert result.stderr == "1 file: 1 error\n"

    @pytest.mark.medium
    def test_event_that_is_never_emitted_is_a_warning(self, run_cli: RunCli) -> None:
        result = run_cli("catalog", "scan", "src", "--catalog", "shop.yaml")

        assert result.exit_code == 0
        assert result.stdout == (
            "shop.yaml:13:3: warning: the span 'shop.payment' is never opened [unexecuted-event]\n"
        )
        assert (
            run_cli("catalog", "scan", "src", "--catalog", "shop.yaml", "--strict").exit_code == 1
        )

    @pytest.mark.medium
    def test_installed_catalogs_are_known_too(self, run_cli: RunCli, source: Path) -> None:
        source.write_text(SOURCE + 'heliograph.span("modboss.read")\n')

        result = run_cli("catalog", "scan", "src", "--catalog", "shop.yaml")

        assert "modboss" not in result.stdout

    @pytest.mark.thorough
    def test_project_catalogs_are_used_by_default(self, run_cli: RunCli, workdir: Path) -> None:
        (workdir / "pyproject.toml").write_text(
            '[[tool.heliograph.catalogs]]\ncatalog = "shop.yaml"\n'
        )

        assert run_cli("catalog", "scan", "src").exit_code == 0
        assert run_cli("catalog", "scan", "src", "--catalog", "shop.yaml").exit_code == 0

    @pytest.mark.medium
    def test_json_output_has_files_executions_and_findings(self, run_cli_json: CallJson) -> None:
        document = run_cli_json("catalog", "scan", "src", "--catalog", "shop.yaml")

        assert document["files"] == ["src/shop.py"]
        assert document["executions"] == [
            {
                "name": "shop.order.placed",
                "kind": "event",
                "dynamic": False,
                "used": True,
                "certain": True,
                "file": "src/shop.py",
                "line": 2,
                "column": 1,
            }
        ]
        assert [finding["rule"] for finding in document["findings"]] == ["unexecuted-event"]

    @pytest.mark.medium
    def test_rules_are_ignored_by_option_or_project_setting(
        self, run_cli: RunCli, workdir: Path
    ) -> None:
        assert run_cli("catalog", "scan", "src", "--ignore", "unknown-event").exit_code == 0
        assert run_cli("catalog", "scan", "src", "--ignore", "unknown").exit_code == 2

        (workdir / "pyproject.toml").write_text(
            "[tool.heliograph]\n"
            'ignore = ["unknown-event:shop.order.placed", "metric-total:shop.total"]\n'
        )
        assert run_cli("catalog", "scan", "src").exit_code == 0
        assert run_cli("catalog", "check", "shop.yaml").exit_code == 0

    def test_missing_directory_is_an_io_error(self, run_cli: RunCli) -> None:
        assert run_cli("catalog", "scan", "nowhere").exit_code == 4

    def test_source_is_required(self, run_cli: RunCli) -> None:
        assert run_cli("catalog", "scan").exit_code == 2

    @pytest.mark.thorough
    def test_heliograph_emits_only_declared_events(
        self, run_cli: RunCli, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.chdir(request.config.rootpath)

        result = run_cli("catalog", "scan", "src", "--below", ".")

        assert result.exit_code == 0, result.stdout
