# SPDX-License-Identifier: Apache-2.0
"""`heliograph catalog diff`: find breaking changes between two versions of a catalog."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from heliograph.cli.catalog.findings import print_finding, strict_option
from heliograph.cli.catalog.git_checkout import checkout_catalogs
from heliograph.cli.catalog.projects import below_option, chosen_projects
from heliograph.cli.completion import complete_catalog
from heliograph.cli.exit_codes import ExitCode
from heliograph.cli.output import json_option, plural

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from heliograph.catalog.checks.diff import Diff
    from heliograph.catalog.model import Document
    from heliograph.catalog.project_settings import Project
    from heliograph.cli.catalog.git_checkout import Checkout
    from heliograph.cli.output import Output

_EPILOG: Final = """\b
Examples:
  heliograph catalog diff published.yaml shop.yaml
  heliograph catalog diff <(git show v1.0:shop.yaml) shop.yaml
  heliograph catalog diff --against main --below .
  heliograph catalog diff --against main --allow-versioned-breaks
"""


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
    notes: list[str] = []
    if against is not None and old is None:
        results, notes = _diff_against(chosen_projects(ctx, below), below, against)
    elif against is None and below is None and old is not None and new is not None:
        results = [("", _diff_files(ctx, old, new))]
    else:
        msg = "specify either OLD and NEW, or --against COMMIT (optionally with --below)"
        raise click.UsageError(msg, ctx)
    has_versioned_break = any(
        result.impact == "breaking" and result.version_fits for _, result in results
    )
    has_insufficient_version = any(
        not result.version_fits and (strict or result.impact == "breaking") for _, result in results
    )
    rejects_versioned_break = has_versioned_break and not allow_versioned_breaks
    if output.json:
        entries = [{"catalog": name, **_to_json(result)} for name, result in results]
        output.document({"catalogs": entries} if against is not None else _to_json(results[0][1]))
    else:
        for name, result in results:
            _print(output, name, result)
        for note in notes:
            output.note(note)
        if rejects_versioned_break and not has_insufficient_version:
            output.note("To accept the breaking changes, pass --allow-versioned-breaks.")
    failed = rejects_versioned_break or has_insufficient_version
    ctx.exit(ExitCode.FINDINGS if failed else ExitCode.OK)


def _print(output: Output, name: str, result: Diff) -> None:
    prefix = f"{name}: " if name else ""
    for change in result.changes:
        print_finding(output, prefix, change.impact, f"{change.path}: {change.reason}")
    if not name or result.changes or not result.version_fits:
        output.note(f"{prefix}{_summary(result)}")


def _to_json(result: Diff) -> dict[str, Any]:
    from heliograph.catalog.outputs import json_entries as entries

    return {
        "impact": result.impact,
        "old_version": result.old_version,
        "new_version": result.new_version,
        "suggested_version": result.suggested_version,
        "version_fits": result.version_fits,
        "changes": [entries.change(change) for change in result.changes],
    }


def _summary(result: Diff) -> str:
    from heliograph.catalog.checks import diff as differ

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


def _diff_files(ctx: click.Context, old: str, new: str) -> Diff:
    from heliograph.catalog.checks import diff as differ

    before, after = _load_version(old, beside=new), _load_version(new, beside=old)
    if before is None and after is None:
        raise click.UsageError(f"{old} and {new} are both empty", ctx)
    return differ.compare(before, after)


def _load_version(location: str, beside: str) -> Document | None:
    """Load a catalog. Return None for an empty file, which `git show` yields for a missing one."""
    from heliograph._util.files.reading_and_writing import read_bytes
    from heliograph.catalog import find
    from heliograph.catalog import project_settings as project
    from heliograph.catalog.find import is_path
    from heliograph.catalog.loading.loader import load_text

    if not is_path(location) or (Path(location).is_file() and Path(location).stat().st_size):
        return find.load_one(location)
    project.require_readable([location])
    # A pipe can only be read once and has no directory, so resolve its imports next to the other
    # file.
    text = read_bytes(location)
    return load_text(text, location, beside=beside) if text.strip() else None


# --- an earlier commit ---


def _diff_against(
    projects: Sequence[Project], below: Path | None, commit: str
) -> tuple[list[tuple[str, Diff]], list[str]]:
    """Compare the projects' catalogs with their versions at a commit, matching them by name.

    Returns the diff of each catalog, and additional notes for the user.
    """
    from heliograph.catalog import find
    from heliograph.catalog.checks import diff as differ
    from heliograph.catalog.stale_references import reject_stale_references

    files = {
        listed.catalog.resolve(): listed.catalog
        for project in projects
        for listed in project.catalogs
    }
    now = dict(zip(files, find.load_all(files.values()), strict=True))
    reject_stale_references(now.values())
    with checkout_catalogs(commit, below or Path.cwd()) as checkout:
        before, invalid = _load_earlier(
            checkout, _earlier_projects(checkout, projects, below), files
        )
        present = {
            document.name: document
            for file, document in now.items()
            if checkout.map_path(file) not in invalid
        }
    notes = [f"not compared: {checkout.with_git_paths(problem)}" for problem in invalid.values()]
    results = [
        (name, differ.compare(before.get(name), present.get(name)))
        for name in dict.fromkeys([*present, *before])
    ]
    merge_base = f" at the merge base {checkout.merge_base}" if checkout.merge_base else ""
    notes.append(f"{plural(len(results), 'catalog')} compared with {commit}{merge_base}")
    return results, notes


def _earlier_projects(
    checkout: Checkout, projects: Iterable[Project], below: Path | None
) -> list[Project]:
    """Return the projects that existed at the commit, including those removed since."""
    from heliograph.catalog import project_settings as project

    if below is not None:
        directory = checkout.map_path(below)
        return project.find_below(directory) if directory.is_dir() else []
    earlier = [project.read_project(checkout.map_path(current.file)) for current in projects]
    return [settings for settings in earlier if settings is not None]


def _load_earlier(
    checkout: Checkout, projects: Iterable[Project], files: Iterable[Path]
) -> tuple[dict[str, Document], dict[Path, str]]:
    """Return a commit's valid catalogs by name, and the errors of its invalid ones by path."""
    from heliograph.catalog.errors import CatalogError
    from heliograph.catalog.loading.loader import load_document

    listed_files = {listed.catalog.resolve() for project in projects for listed in project.catalogs}
    documents = {}
    invalid = {}
    for path in sorted({*listed_files, *map(checkout.map_path, files)}):
        if path.exists():
            try:
                # The change under review may be the one that adapts to a library's rename.
                document = load_document(path, strict=False)
            except CatalogError as error:
                # Don't fail, or else the commit that fixes the catalog couldn't pass this check.
                invalid[path] = str(error)
            else:
                documents[document.name] = document
    return documents, invalid
