# SPDX-License-Identifier: Apache-2.0
"""The catalog commands in a repository with several projects."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from heliograph._cli import ExitCode
from tests.support.cli import RunCli

COMMON = """
catalog: common
version: 1.0.0
brief: Fields of all services
fields: {order: {type: string, brief: Order, cardinality: high, examples: [A-17]}}
"""
SERVICE = """
catalog: NAME
version: 1.0.0
brief: A service
fields: {from: ../common/common.yaml}
events: {NAME.sent: {brief: Sent, metadata: [order]}}
metrics: {NAME.sent: {brief: Sent, instrument: counter, event: NAME.sent, unit: "{order}"}}
"""
SETTINGS = """
[project]
name = "NAME"
[[tool.heliograph.catalogs]]
catalog = "NAME.yaml"
python = "events.py"
[[tool.heliograph.catalogs]]
catalog = "../common/common.yaml"
grafana = "common.json"
"""
SOURCE = 'import heliograph\nheliograph.execute("NAME.sent", {}, {"order": "A-17"})\n'


@pytest.fixture
def repository(workdir: Path) -> Path:
    """A Git repository with two services that share a catalog of fields."""
    (workdir / "shop.yaml").unlink()
    (workdir / "common").mkdir()
    (workdir / "common" / "common.yaml").write_text(COMMON)
    for name in ("bills", "orders"):
        (workdir / name).mkdir()
        for file, text in (
            (f"{name}.yaml", SERVICE),
            ("pyproject.toml", SETTINGS),
            ("app.py", SOURCE),
        ):
            (workdir / name / file).write_text(text.replace("NAME", name))
    git(workdir, "init", "-q")
    commit(workdir)
    return workdir


def git(workdir: Path, *arguments: str) -> None:
    identity = ("-c", "user.name=A", "-c", "user.email=a@example.org", "-c", "commit.gpgsign=false")
    subprocess.run(["git", "-C", workdir, *identity, *arguments], check=True)


def commit(workdir: Path) -> None:
    git(workdir, "add", "-A")
    git(workdir, "commit", "-qm", "x")


def edit(file: Path, old: str, new: str) -> None:
    text = file.read_text()
    assert old in text
    file.write_text(text.replace(old, new))


def test_every_project_is_generated_checked_and_scanned(run_cli: RunCli, repository: Path) -> None:
    written = run_cli("catalog", "generate", "--below", ".")

    assert written.stdout.splitlines() == [
        *("bills/events.py", "bills/common.json"),
        *("orders/events.py", "orders/common.json"),
    ]
    for command in (("generate", "--check"), ("check", "--strict"), ("scan", "--strict")):
        result = run_cli("catalog", *command, "--below", ".")
        assert result.exit_code == 0, result.output
    (repository / "orders" / "events.py").unlink()
    assert run_cli("catalog", "generate", "--check", "--below", ".").exit_code == 1


@pytest.mark.medium
def test_two_dashboards_of_one_catalog_do_not_collide(run_cli: RunCli, repository: Path) -> None:
    run_cli("catalog", "generate", "--below", ".")

    dashboards = [
        json.loads((repository / name / "common.json").read_text()) for name in ("bills", "orders")
    ]

    assert [(dashboard["uid"], dashboard["title"]) for dashboard in dashboards] == [
        ("heliograph-common-bills", "common of bills (heliograph)"),
        ("heliograph-common-orders", "common of orders (heliograph)"),
    ]


@pytest.mark.medium
def test_two_projects_cannot_write_one_file(run_cli: RunCli, repository: Path) -> None:
    edit(repository / "bills" / "pyproject.toml", '"common.json"', '"../orders/common.json"')

    result = run_cli("catalog", "generate", "--below", ".")

    assert result.exit_code == 2
    assert "which another project also generates; change one of them" in result.stderr


@pytest.mark.medium
def test_catalogs_of_different_projects_are_cross_checked(
    run_cli: RunCli, repository: Path
) -> None:
    local_fields = (
        "fields: {order: {type: int, brief: Order, attribute: common.order, cardinality: high}}"
    )
    edit(repository / "bills" / "bills.yaml", "fields: {from: ../common/common.yaml}", local_fields)

    result = run_cli("catalog", "check", "--below", ".")

    assert result.exit_code == 1
    assert "attribute 'common.order' is of type " in result.stdout


@pytest.mark.medium
def test_conflict_with_an_imported_catalog_is_an_error(
    run_cli: RunCli, repository: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The conflict is reported even if only the importing catalog is checked."""
    common = repository / "common" / "common.yaml"
    edit(common, "cardinality: high,", "cardinality: high, sensitivity: sensitive,")
    field = "buyer: {type: string, brief: Buyer, attribute: common.order, cardinality: high}"
    edit(repository / "bills" / "bills.yaml", "common.yaml}", f"common.yaml, {field}}}")
    edit(repository / "bills" / "bills.yaml", "[order]", "[buyer]")

    result = run_cli("catalog", "check", "bills/bills.yaml")

    assert result.exit_code == 1
    assert "'common.order' is sensitive in field 'order' of common and public in" in result.stdout
    assert caplog.messages == []


@pytest.mark.medium
def test_ignore_setting_applies_only_to_its_project(run_cli: RunCli, repository: Path) -> None:
    for name in ("bills", "orders"):
        edit(
            repository / name / f"{name}.yaml",
            f"{{{name}.sent: {{brief: Sent, inst",
            f"{{{name}.total: {{brief: Sent, inst",
        )
    settings = repository / "bills" / "pyproject.toml"
    settings.write_text('[tool.heliograph]\nignore = ["metric-total"]\n' + settings.read_text())

    result = run_cli("catalog", "check", "--below", ".")

    assert [line.split(":")[0] for line in result.stdout.splitlines()] == ["orders/orders.yaml"]


@pytest.mark.medium
def test_every_project_is_compared_with_a_branch(
    run_cli: RunCli, run_cli_json: Callable[..., Any], repository: Path
) -> None:
    same = run_cli("catalog", "diff", "--against", "HEAD", "--below", ".")
    assert (same.exit_code, same.stdout) == (0, "")
    assert same.stderr == "3 catalogs compared with HEAD\n"

    # A catalog is added, another one is removed, and a shared field changes.
    (repository / "orders" / "orders.yaml").unlink()
    edit(repository / "orders" / "pyproject.toml", "orders.yaml", "more.yaml")
    (repository / "orders" / "more.yaml").write_text(SERVICE.replace("NAME", "more"))
    edit(repository / "common" / "common.yaml", "type: string", "type: int")
    edit(repository / "common" / "common.yaml", "[A-17]", "[17]")

    result = run_cli("catalog", "diff", "--against", "HEAD", "--below", ".")

    assert result.exit_code == 1
    lines = result.stdout.splitlines()
    assert "bills: breaking: fields.order: type string is now int" in lines
    assert "common: breaking: fields.order: type string is now int" in lines
    assert "more: additive: events.more.sent: added" in lines
    assert "orders: breaking: events.orders.sent: removed: its handlers are never called" in lines
    document = run_cli_json("catalog", "diff", "--against", "HEAD", "--below", ".", code=1)
    assert {entry["catalog"]: entry["impact"] for entry in document["catalogs"]} == {
        "bills": "breaking",
        "common": "breaking",
        "more": "additive",
        "orders": "breaking",
    }


@pytest.mark.medium
def test_invalid_earlier_catalog_is_an_error_but_the_others_are_compared(
    run_cli: RunCli, repository: Path
) -> None:
    file = repository / "bills" / "bills.yaml"
    edit(file, "brief: A service", "breif: A service")
    commit(repository)
    edit(file, "breif: A service", "brief: A service")
    edit(repository / "orders" / "orders.yaml", "{order}", "{letter}")

    result = run_cli("catalog", "diff", "--against", "HEAD", "--below", ".")

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "not compared: HEAD:bills/bills.yaml:4:1: unknown key 'breif'" in result.stderr
    assert {line.split(":")[0] for line in result.stdout.splitlines()} == {"orders"}


def changes(run_cli: RunCli, *arguments: str) -> list[str]:
    result = run_cli("catalog", "diff", "--below", ".", "--against", *arguments)
    assert result.exit_code == any("breaking" in line for line in result.stdout.splitlines())
    return result.stdout.splitlines()


def test_removed_project_is_a_breaking_change(run_cli: RunCli, repository: Path) -> None:
    shutil.rmtree(repository / "orders")

    assert "orders: breaking: events.orders.sent: removed: its handlers are never called" in (
        changes(run_cli, "HEAD")
    )
    assert "orders: 2 breaking; the catalog was removed" in (
        run_cli("catalog", "diff", "--below", ".", "--against", "HEAD").stderr
    )


@pytest.mark.medium
@pytest.mark.parametrize("options", [[], ["--below", "."]], ids=["project", "below"])
@pytest.mark.parametrize(
    ("directory", "exit_code"), [("sales", ExitCode.UNREACHABLE), ("bills", ExitCode.OK)]
)
def test_project_that_may_have_moved_is_not_taken_for_a_new_one(
    run_cli, repository, monkeypatch, options, directory, exit_code
):
    (repository / "orders").rename(repository / "sales")
    edit(repository / "sales" / "orders.yaml", "{order}", "{letter}")
    monkeypatch.chdir(repository / directory)

    result = run_cli("catalog", "diff", "--against", "HEAD", *options)

    assert result.exit_code == exit_code
    assert ("HEAD:orders/pyproject.toml" in result.stderr) == (directory == "sales")
    assert ("--below" in result.stderr) == (directory == "sales")


@pytest.mark.medium
def test_new_project_passes(run_cli, repository, monkeypatch):
    shutil.copytree(repository / "orders", repository / "sales")
    monkeypatch.chdir(repository / "sales")

    assert run_cli("catalog", "diff", "--against", "HEAD").exit_code == ExitCode.OK


@pytest.mark.medium
def test_missing_commit_error_mentions_shallow_clones(run_cli: RunCli, repository: Path) -> None:
    result = run_cli("catalog", "diff", "--below", ".", "--against", "HEAD~1")

    assert result.exit_code == ExitCode.USAGE
    assert "--unshallow" in result.stderr


@pytest.mark.medium
def test_moved_project_has_no_changes(run_cli: RunCli, repository: Path) -> None:
    (repository / "orders").rename(repository / "sales")

    assert changes(run_cli, "HEAD") == []


@pytest.mark.medium
def test_commits_after_the_merge_base_are_ignored(run_cli: RunCli, repository: Path) -> None:
    edit(repository / "bills" / "bills.yaml", "events: {", "events: {bills.paid: {brief: Paid}, ")
    git(repository, "branch", "feature")
    git(repository, "commit", "-qam", "theirs")
    git(repository, "branch", "theirs")
    git(repository, "checkout", "-q", "feature")

    result = run_cli("catalog", "diff", "--below", ".", "--against", "theirs")

    assert (result.exit_code, result.stdout) == (0, "")
    assert "at the merge base" in result.stderr
    # The merge base is only used for a branch, not for a commit.
    assert len(changes(run_cli, "theirs~0")) == 1


@pytest.mark.medium
@pytest.mark.parametrize("shared", ["outside", "linked", "submodule"])
def test_fields_may_come_from_another_repository(
    shared: str, run_cli: RunCli, repository: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    other = tmp_path_factory.mktemp("other")
    (repository / "common" / "common.yaml").rename(other / "common.yaml")
    git(other, "init", "-q")
    commit(other)
    git(repository, "rm", "-rq", "--cached", "common")
    (repository / "common").rmdir()
    if shared == "submodule":
        add = ("-c", "protocol.file.allow=always", "submodule", "--quiet", "add", str(other))
        git(repository, *add, "common")
    elif shared == "linked":
        (repository / "common").symlink_to(other)
    else:
        path = os.path.relpath(other / "common.yaml", repository / "bills")
        for name in ("bills", "orders"):
            for file in (f"{name}.yaml", "pyproject.toml"):
                edit(repository / name / file, "../common/common.yaml", path)
    commit(repository)

    assert changes(run_cli, "HEAD") == []
    notes = run_cli("catalog", "diff", "--below", ".", "--against", "HEAD").stderr
    assert ("skipped:" in notes) == ("2 catalogs compared" in notes) == (shared != "submodule")
    if shared == "submodule":
        edit(repository / "common" / "common.yaml", "type: string", "type: int")
        edit(repository / "common" / "common.yaml", "[A-17]", "[17]")
        assert "bills: breaking: fields.order: type string is now int" in changes(run_cli, "HEAD")


@pytest.mark.medium
def test_reworded_shared_field_is_reported_only_for_its_catalog(
    run_cli: RunCli, repository: Path
) -> None:
    edit(repository / "common" / "common.yaml", "brief: Order", "brief: Number of the order")

    assert changes(run_cli, "HEAD") == ["common: patch: fields.order: reworded"]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (["generate"], "or use --below DIR for a directory with several projects"),
        (
            ["check", "--below", "common"],
            "no pyproject.toml with [tool.heliograph] found in common",
        ),
        (["scan"], "specify the source directory, such as src"),
        (["diff", "--against", "HEAD"], "no catalogs to compare"),
        (["diff"], "specify either OLD and NEW, or --against COMMIT"),
        (["diff", "--below", "."], "specify either OLD and NEW, or --against"),
        (["diff", "--against", "origin/nowhere", "--below", "."], "run `git fetch origin nowhere`"),
    ],
)
def test_invalid_arguments_are_usage_errors(
    arguments: list[str], problem: str, run_cli: RunCli, repository: Path
) -> None:
    result = run_cli("catalog", *arguments)

    assert result.exit_code == 2
    assert problem in " ".join(result.stderr.split())


def test_empty_file_stands_for_a_missing_catalog(run_cli: RunCli, workdir: Path) -> None:
    (workdir / "empty.yaml").write_text("")

    result = run_cli("catalog", "diff", "--strict", "empty.yaml", "shop.yaml")

    assert result.exit_code == 0
    assert "additive: events.shop.order.placed: added" in result.stdout
    assert "warning: empty.yaml is empty" in result.stderr
    both = run_cli("catalog", "diff", "empty.yaml", "empty.yaml")
    assert "empty.yaml and empty.yaml are both empty" in both.stderr


def test_lowered_version_fails_a_strict_diff(run_cli: RunCli, workdir: Path) -> None:
    (workdir / "older.yaml").write_text(
        (workdir / "shop.yaml").read_text().replace("1.0.0", "0.9.0")
    )

    result = run_cli("catalog", "diff", "--strict", "shop.yaml", "older.yaml")

    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr == "nothing changed, but 0.9.0 is lower than 1.0.0\n"


@pytest.mark.medium
def test_deprecated_shared_field_warns_until_its_replacement_is_added(
    run_cli: RunCli, repository: Path
) -> None:
    common = repository / "common" / "common.yaml"
    edit(common, "fields: {", "fields: {number: {type: string, brief: Number, examples: [A-17]}, ")
    edit(common, "brief: Order,", "brief: Order, deprecated: {renamed_to: number},")
    before = run_cli("catalog", "check", "--below", ".")
    for name in ("bills", "orders"):
        edit(repository / name / f"{name}.yaml", "[order]", "[order, number]")

    assert before.stdout.splitlines() == [
        f"{name}/{name}.yaml:6:10: warning: {name}.sent: 'order' is deprecated; add 'number' "
        "[field-deprecated]"
        for name in ("bills", "orders")
    ]
    assert "no problems found" in run_cli("catalog", "check", "--below", ".").stderr


@pytest.mark.medium
def test_finding_about_shared_fields_is_reported_once(run_cli: RunCli, repository: Path) -> None:
    second = "number: {type: int, brief: Number, attribute: common.order}"
    edit(repository / "common" / "common.yaml", "fields: {", f"fields: {{{second}, ")

    result = run_cli("catalog", "check", "--below", ".")

    assert result.stdout.count("attribute 'common.order' is of type") == 1
    twice = run_cli(
        "catalog", "check", "bills/bills.yaml", "./bills/bills.yaml", "common/common.yaml"
    )
    assert twice.stderr.startswith("2 catalogs: ")


@pytest.mark.medium
def test_stale_rule_file_with_the_short_suffix_is_reported(run_cli, repository):
    rules = 'alerts = "old.yml"'
    edit(repository / "bills" / "pyproject.toml", 'python = "events.py"', rules)
    run_cli("catalog", "generate", "--below", ".")
    edit(repository / "bills" / "pyproject.toml", "old.yml", "new.yml")

    assert "old.yml" in run_cli("catalog", "generate", "--below", ".").stderr


@pytest.mark.medium
def test_stale_files_of_a_removed_project_are_reported(run_cli: RunCli, repository: Path) -> None:
    for name in ("bills", "orders"):
        edit(repository / name / "pyproject.toml", '"events.py"', f'"../all/{name}.py"')
    run_cli("catalog", "generate", "--below", ".")
    (repository / "all" / "own.py").write_text("")
    shutil.rmtree(repository / "orders")

    result = run_cli("catalog", "generate", "--check", "--below", ".")

    assert result.exit_code == 0
    assert result.stderr.splitlines()[:-1] == [
        "all/orders.py is not listed in pyproject.toml; delete it if it is obsolete"
    ]


@pytest.mark.medium
@pytest.mark.parametrize("other_project", ["", "[[tool.heliograph.catalogs"], ids=["ok", "invalid"])
def test_output_of_a_nested_project_is_not_stale(
    run_cli: RunCli, repository: Path, other_project: str
) -> None:
    (repository / "pyproject.toml").write_text(
        '[[tool.heliograph.catalogs]]\ncatalog = "common/common.yaml"\npython = "all/common.py"'
    )
    edit(repository / "bills" / "pyproject.toml", '"events.py"', '"../all/bills.py"')
    run_cli("catalog", "generate", "--below", ".")
    (repository / "orders" / "pyproject.toml").write_text(other_project)

    result = run_cli("catalog", "generate")

    assert (result.exit_code, result.stderr) == (0, "1 file: 0 written\n")


@pytest.mark.medium
def test_json_catalog_is_compared(run_cli: RunCli, repository: Path) -> None:
    catalog = repository / "bills" / "bills.json"
    catalog.write_text(json.dumps(yaml.safe_load(SERVICE.replace("NAME", "bills"))))
    edit(repository / "bills" / "pyproject.toml", "bills.yaml", "bills.json")
    commit(repository)
    edit(catalog, "bills.sent", "bills.paid")

    assert any("breaking: events.bills.sent" in line for line in changes(run_cli, "HEAD"))


@pytest.mark.medium
@pytest.mark.parametrize("options", [[], ["--json"]], ids=["text", "json"])
def test_uncommitted_catalog_is_an_error(
    run_cli: RunCli, repository: Path, options: list[str]
) -> None:
    git(repository, "rm", "-q", "--cached", "bills/bills.yaml")
    git(repository, "commit", "-qm", "Untrack the catalog")

    result = run_cli("catalog", "diff", "--against", "HEAD", "--below", ".", *options)

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "not compared: HEAD:bills/bills.yaml is listed" in result.stderr


@pytest.mark.medium
def test_catalogs_with_the_same_name_are_an_error(run_cli: RunCli, repository: Path) -> None:
    shutil.copytree(repository / "bills", repository / "invoices")
    commit(repository)
    edit(repository / "bills" / "bills.yaml", "bills.sent", "bills.paid")

    result = run_cli("catalog", "diff", "--against", "HEAD", "--below", ".")

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "2 catalogs are named 'bills'" in result.stderr


def commit_unfetched_submodule(repository: Path, name: str) -> None:
    """Commit a submodule whose commit is not available, as in a shallow clone."""
    git(repository, "rm", "-rq", "--cached", "--ignore-unmatch", name)
    git(repository, "update-index", "--add", "--cacheinfo", f"160000,{'1' * 40},{name}")
    git(repository, "commit", "-qm", "Add a submodule")


@pytest.mark.medium
def test_catalog_in_an_unfetched_submodule_is_an_error(run_cli: RunCli, repository: Path) -> None:
    commit_unfetched_submodule(repository, "common")

    result = run_cli("catalog", "diff", "--against", "HEAD", "--below", ".")

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "HEAD:common/common.yaml is in a submodule" in result.stderr
    assert "If it imports from a submodule" in result.stderr


@pytest.mark.medium
def test_unfetched_submodule_without_catalogs_is_ignored(run_cli: RunCli, repository: Path) -> None:
    commit_unfetched_submodule(repository, "vendor")

    assert changes(run_cli, "HEAD") == []


@pytest.mark.medium
@pytest.mark.parametrize("options", [[], ["--json"]], ids=["text", "json"])
def test_missing_merge_base_is_an_error(run_cli, repository, options):
    git(repository, "branch", "theirs")
    git(repository, "checkout", "-q", "--orphan", "feature")  # no common history, as if shallow
    commit(repository)
    git(repository, "commit", "-q", "--amend", "-m", "Another root")

    result = run_cli("catalog", "diff", "--below", ".", "--against", "theirs", *options)

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "--unshallow" in result.stderr
    assert "theirs~0" in result.stderr
    assert changes(run_cli, "theirs~0") == []


@pytest.mark.medium
def test_diff_finds_the_repository_root_in_a_git_hook(run_cli, repository, monkeypatch):
    monkeypatch.setenv("GIT_DIR", str(repository / ".git"))  # as in the hooks of a linked worktree

    result = run_cli("catalog", "diff", "--below", "bills", "--against", "HEAD")

    assert (result.exit_code, result.stdout) == (ExitCode.OK, "")


@pytest.mark.medium
def test_earlier_catalogs_with_the_same_name_are_an_error(run_cli, repository):
    shutil.copytree(repository / "bills", repository / "accounts")
    edit(repository / "accounts" / "bills.yaml", "bills.sent", "bills.paid")
    commit(repository)
    shutil.rmtree(repository / "accounts")

    result = run_cli("catalog", "diff", "--against", "HEAD", "--below", ".")

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "2 catalogs are named 'bills'" in result.stderr


@pytest.mark.medium
def test_invalid_earlier_project_file_is_named_by_its_commit(run_cli, repository):
    settings = repository / "bills" / "pyproject.toml"
    edit(settings, "python =", "pyton =")
    commit(repository)
    edit(settings, "pyton =", "python =")

    result = run_cli("catalog", "diff", "--against", "HEAD", "--below", ".")

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "HEAD:bills/pyproject.toml" in result.stderr


@pytest.mark.medium
@pytest.mark.parametrize(("options", "code"), [([], 0), (["--strict"], 1)])
def test_scan_warns_if_there_are_no_python_files(run_cli, repository, options, code):
    result = run_cli("catalog", "scan", "common", *options)

    assert result.exit_code == code
    assert "no Python files" in result.stderr
    assert "no problems" not in result.stderr


@pytest.mark.medium
@pytest.mark.parametrize("command", [["generate"], ["weaver", "bills.yaml", "-o", "registry"]])
def test_leftover_registry_file_is_reported(run_cli, repository, monkeypatch, command):
    monkeypatch.chdir(repository / "bills")
    edit(Path("pyproject.toml"), 'python = "events.py"', 'weaver = "registry"')
    run_cli("catalog", *command)
    edit(Path("bills.yaml"), "metrics:", "# metrics:")

    result = run_cli("catalog", *command)

    assert result.stderr.count("metrics.yaml is no longer generated") == 1


@pytest.mark.medium
@pytest.mark.parametrize("project", ["bills", "orders"])
def test_shared_catalog_uses_the_ignore_setting_of_every_project(run_cli, repository, project):
    edit(repository / "common" / "common.yaml", ", examples: [A-17]", "")
    assert "field-example" in run_cli("catalog", "check", "--below", ".").stdout
    settings = '[tool.heliograph]\nignore = ["field-example"]\n[project]'
    edit(repository / project / "pyproject.toml", "[project]", settings)

    assert "field-example" not in run_cli("catalog", "check", "--below", ".").stdout


def ignore_in_bills(repository: Path, rule: str) -> None:
    setting = f'[tool.heliograph]\nignore = ["{rule}"]\n[project]'
    edit(repository / "bills" / "pyproject.toml", "[project]", setting)


@pytest.mark.medium
def test_scan_applies_ignore_only_to_the_source_of_its_project(run_cli, repository):
    ignore_in_bills(repository, "unknown-event")
    for name in ("bills", "orders", "common"):
        (repository / name / "typo.py").write_text(SOURCE.replace("NAME.sent", f"{name}.snet"))

    result = run_cli("catalog", "scan", "--below", ".")

    assert result.exit_code == ExitCode.FINDINGS
    assert "orders.snet" in result.stdout
    assert "common.snet" in result.stdout
    assert "bills.snet" not in result.stdout


@pytest.mark.medium
@pytest.mark.parametrize(("name", "is_reported"), [("bills", False), ("orders", True)])
def test_check_finds_the_project_of_an_absolute_path(run_cli, repository, name, is_reported):
    ignore_in_bills(repository, "brief-todo")
    catalog = repository / name / f"{name}.yaml"
    edit(catalog, "A service", "TODO")

    result = run_cli("catalog", "check", "--below", ".", str(catalog))

    assert ("brief-todo" in result.stdout) is is_reported
