# SPDX-License-Identifier: Apache-2.0
"""`heliograph catalog diff`: find breaking changes between two versions of a catalog."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import click

from heliograph._cli.catalog.findings import print_finding, strict_option
from heliograph._cli.catalog.git_checkout import Checkout, checkout_catalogs
from heliograph._cli.catalog.projects import below_option, chosen_projects
from heliograph._cli.completion import complete_catalog
from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.output import Output, json_option, plural
lazy from heliograph._tools.checks import diff as differ
lazy from heliograph._tools.checks.diff import Diff
lazy from heliograph._tools.generators import json_entries as entries
lazy from heliograph._util.files.reading_and_writing import read_bytes
lazy from heliograph.catalog import _find as find
lazy from heliograph.catalog._discovery import project_settings as project
lazy from heliograph.catalog._discovery.project_settings import Project, ProjectError
lazy from heliograph.catalog._find import is_path
lazy from heliograph.catalog._loading.loader import load_document, load_text
lazy from heliograph.catalog._model import Document
lazy from heliograph.catalog._stale_references import reject_stale_references
lazy from heliograph.catalog.errors import CatalogError

_EPILOG: Final = """\b
Examples:
  heliograph catalog diff published.yaml shop.yaml
  heliograph catalog diff --against v1.0
  heliograph catalog diff --against main --below .
  heliograph catalog diff --against main --allow-versioned-breaks
"""
_FETCH_SUBMODULES: Final = "check out the submodules with their full history"


@dataclass(slots=True)
class _Comparison:
    """The result of comparing one or more catalogs."""

    results: list[tuple[str, Diff]] = field(default_factory=list)
    """The name and the diff of each catalog. The name is empty if two files were compared."""
    notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    """The limits of the comparison, which are also printed with `--json`."""
    errors: list[str] = field(default_factory=list)
    """The reasons why other catalogs could not be compared."""


@click.command(epilog=_EPILOG)
@click.argument("old", required=False, shell_complete=complete_catalog)
@click.argument("new", required=False, shell_complete=complete_catalog)
@click.option(
    "--against",
    metavar="COMMIT",
    help="Compare the project's catalogs with a Git tag, commit or branch. For a branch, the merge "
    "base with HEAD is used.",
)
@below_option
@click.option(
    "--allow-versioned-breaks",
    is_flag=True,
    help="Accept breaking changes if NEW's version bump is large enough for them.",
)
@strict_option("Also exit with 1 if NEW's version bump is too small for the changes.")
@json_option
@click.pass_context
def diff(
    ctx: click.Context,
    old: str | None,
    new: str | None,
    against: str | None,
    below: Path | None,
    allow_versioned_breaks: bool,
    strict: bool,
    output: Output,
) -> None:
    """Compare two versions of a catalog and classify changes as breaking, additive or patch.

    Reports whether NEW's version is a large enough bump for the changes, and suggests a version if
    not. Exits with 1 if a change is breaking, which includes any loss of privacy. An empty file
    represents a catalog that doesn't exist.
    """
    if against is not None and old is None:
        comparison = _diff_against(chosen_projects(ctx, below), below, against)
    elif against is None and below is None and old is not None and new is not None:
        comparison = _diff_files(ctx, old, new)
    else:
        msg = "specify either OLD and NEW, or --against COMMIT (optionally with --below)"
        raise click.UsageError(msg, ctx)
    results = comparison.results
    has_versioned_break = any(
        result.impact == "breaking" and result.version_fits for _, result in results
    )
    has_insufficient_version = any(
        not result.version_fits and (strict or result.impact == "breaking") for _, result in results
    )
    rejects_versioned_break = has_versioned_break and not allow_versioned_breaks
    for warning in comparison.warnings:
        output.note(warning)
    if output.json:
        entries = [{"catalog": name, **_to_json(result)} for name, result in results]
        output.document({"catalogs": entries} if against is not None else _to_json(results[0][1]))
    else:
        for name, result in results:
            _print(output, name, result)
        for note in comparison.notes:
            output.note(note)
        if rejects_versioned_break and not has_insufficient_version:
            output.note("To accept the breaking changes, pass --allow-versioned-breaks.")
    if comparison.errors:
        output.fail(ctx, ExitCode.UNREACHABLE, *comparison.errors)
    failed = rejects_versioned_break or has_insufficient_version
    ctx.exit(ExitCode.FINDINGS if failed else ExitCode.OK)


def _print(output: Output, name: str, result: Diff) -> None:
    prefix = f"{name}: " if name else ""
    for change in result.changes:
        print_finding(output, prefix, change.impact, f"{change.path}: {change.reason}")
    if not name or result.changes or not result.version_fits:
        output.note(f"{prefix}{_summary(result)}")


def _to_json(result: Diff) -> dict[str, Any]:
    return {
        "impact": result.impact,
        "old_version": result.old_version,
        "new_version": result.new_version,
        "suggested_version": result.suggested_version,
        "version_fits": result.version_fits,
        "changes": [entries.change(change) for change in result.changes],
    }


def _summary(result: Diff) -> str:
    if result.impact is None:
        if result.version_fits:
            return "nothing changed"
        return f"nothing changed, but {result.new_version} is lower than {result.old_version}"
    counts = ", ".join(
        f"{count} {impact}"
        for impact in ("breaking", "additive", "patch")
        if (count := sum(1 for change in result.changes if change.impact == impact))
    )
    if result.new_version == differ.NONE:
        return f"{counts}; the catalog was removed"
    if result.version_fits:
        return f"{counts}; version {result.new_version} covers these changes"
    return (
        f"{counts}; version {result.new_version} does not cover these changes, "
        f"expected at least {result.suggested_version} after {result.old_version}"
    )


# --- two files ---


def _diff_files(ctx: click.Context, old: str, new: str) -> _Comparison:
    before = _load_version(old, beside=new)
    after = _load_version(new, beside=old)
    if before is None and after is None:
        raise click.UsageError(f"{old} and {new} are both empty", ctx)
    comparison = _Comparison([("", differ.compare(before, after))])
    if before is None:
        # A failed `git show` yields an empty file too, as for a tag that a shallow clone lacks.
        comparison.warnings.append(
            f"warning: {old} is empty, so the catalog counts as new and no change can be breaking; "
            "to compare with a commit, use --against"
        )
    return comparison


def _load_version(location: str, beside: str) -> Document | None:
    """Load a catalog. Return None for an empty file, which `git show` yields for a missing one."""
    if not is_path(location) or (Path(location).is_file() and Path(location).stat().st_size):
        return find.load_one(location)
    project.require_readable([location])
    # A pipe can only be read once and has no directory, so resolve its imports next to the other
    # file.
    text = read_bytes(location)
    return load_text(text, location, beside=beside) if text.strip() else None


# --- an earlier commit ---


def _diff_against(projects: Sequence[Project], below: Path | None, commit: str) -> _Comparison:
    """Compare the projects' catalogs with their versions at a commit, matching them by name."""
    files = {
        listed.catalog.resolve(): listed.catalog
        for project in projects
        for listed in project.catalogs
    }
    now = dict(zip(files, find.load_all(files.values()), strict=True))
    reject_stale_references(now.values())
    comparison = _Comparison()
    with checkout_catalogs(commit, below or Path.cwd()) as checkout:
        if checkout.lacks_merge_base:
            reason = (
                f"not compared: HEAD and {commit} have no merge base; in a shallow clone, run "
                f"`git fetch --unshallow`, or pass {commit}~0 to compare with the branch's tip"
            )
            return _Comparison(errors=[reason])
        try:
            earlier_projects = _earlier_projects(checkout, projects, below)
            _reject_moved_projects(checkout, projects, earlier_projects)
        except ProjectError as error:
            return _Comparison(errors=[f"not compared: {checkout.with_git_paths(str(error))}"])
        earlier, errors = _load_earlier(checkout, earlier_projects, files)
        comparable = {
            file: document
            for file, document in now.items()
            if checkout.map_path(file) not in errors
        }
    for reason in errors.values():
        comparison.errors += f"not compared: {checkout.with_git_paths(reason)}".splitlines()
    # A catalog outside the repository is the same file on both sides, so it has no history.
    for file in sorted(earlier.keys() & comparable.keys()):
        comparison.warnings.append(f"skipped: {file} is not part of this repository")
        del earlier[file], comparable[file]
    before = {document.name: document for document in earlier.values()}
    after = {document.name: document for document in comparable.values()}
    name_counts = Counter(document.name for document in comparable.values())
    name_counts |= Counter(document.name for document in earlier.values())  # keeps the maximum
    for name in dict.fromkeys([*after, *before]):
        if name_counts[name] > 1:
            comparison.errors.append(
                f"not compared: {name_counts[name]} catalogs are named {name!r}; rename them, or "
                "compare each project separately"
            )
        else:
            comparison.results.append((name, differ.compare(before.get(name), after.get(name))))
    if not comparison.results and not comparison.errors:
        raise click.UsageError(
            "no catalogs to compare; list this repository's catalogs in pyproject.toml, or use "
            "--below DIR for a directory with several projects"
        )
    count = plural(len(comparison.results), "catalog")
    merge_base = f" at the merge base {checkout.merge_base}" if checkout.merge_base else ""
    comparison.notes.append(f"{count} compared with {commit}{merge_base}")
    return comparison


def _earlier_projects(
    checkout: Checkout, projects: Iterable[Project], below: Path | None
) -> list[Project]:
    """Return the projects that existed at the commit, including those removed since."""
    if below is not None:
        directory = checkout.map_path(below)
        return project.find_below(directory) if directory.is_dir() else []
    earlier = [project.read_project(checkout.map_path(current.file)) for current in projects]
    return [settings for settings in earlier if settings is not None]


def _reject_moved_projects(
    checkout: Checkout, projects: Iterable[Project], earlier_projects: Iterable[Project]
) -> None:
    """Raise `ProjectError` if a project looks new while one that isn't compared has disappeared."""
    compared = {earlier.file.resolve() for earlier in earlier_projects}
    if all(checkout.map_path(current.file) in compared for current in projects):
        return
    for earlier in project.find_below(checkout.directory):
        file_now = checkout.root / earlier.file.relative_to(checkout.directory)
        if earlier.file.resolve() not in compared and project.read_project(file_now) is None:
            raise project.ProjectError(
                f"the project in {earlier.file} may have moved here; pass --below with the "
                "repository's root"
            )


def _load_earlier(
    checkout: Checkout, projects: Iterable[Project], files: Iterable[Path]
) -> tuple[dict[Path, Document], dict[Path, str]]:
    """Return the catalogs at a commit, and the errors of those that can't be loaded, by path."""
    listed_files = {listed.catalog.resolve() for project in projects for listed in project.catalogs}
    documents = {}
    errors = {}
    for path in sorted({*listed_files, *map(checkout.map_path, files)}):
        if any(map(path.is_relative_to, checkout.missing_submodules)):
            errors[path] = f"{path} is in a submodule whose commit is missing; {_FETCH_SUBMODULES}"
        elif path.exists():
            try:
                # The change under review may be the one that adapts to a library's rename.
                documents[path] = load_document(path, strict=False)
            except CatalogError as error:
                errors[path] = str(error)
                if checkout.missing_submodules:
                    errors[path] += f"\nIf it imports from a submodule, {_FETCH_SUBMODULES}."
        elif path in listed_files:
            errors[path] = (
                f"{path} is listed in pyproject.toml, but that commit has no such YAML or JSON file"
            )
    return documents, errors
