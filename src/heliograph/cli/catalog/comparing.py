# SPDX-License-Identifier: Apache-2.0
"""`heliograph catalog diff`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from heliograph.cli.catalog.earlier_files import earlier_files
from heliograph.cli.catalog.printed_findings import print_finding, strict_option
from heliograph.cli.catalog.projects import below_option, chosen_projects
from heliograph.cli.completion import complete_catalog
from heliograph.cli.exit_codes import ExitCode
from heliograph.cli.output import json_option, plural

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from heliograph.catalog.checks.diff import Diff
    from heliograph.catalog.model import Document
    from heliograph.catalog.project_settings import Project
    from heliograph.cli.catalog.earlier_files import Earlier
    from heliograph.cli.output import Output

_EPILOG: Final = """\b
Examples:
  heliograph catalog diff published.yaml shop.yaml
  heliograph catalog diff <(git show v1.0:shop.yaml) shop.yaml
  heliograph catalog diff --against main --below .
"""


@click.command(epilog=_EPILOG)
@click.argument("old", required=False, shell_complete=complete_catalog)
@click.argument("new", required=False, shell_complete=complete_catalog)
@click.option(
    "--against",
    metavar="COMMIT",
    help="Compare the project's catalogs with those of a tag or another commit of git; of a branch,"
    " with those where this one left it.",
)
@below_option
@strict_option("Exit with 1 too if NEW's version does not announce the changes.")
@json_option
@click.pass_context
def diff(
    ctx: click.Context,
    old: str | None,
    new: str | None,
    against: str | None,
    below: Path | None,
    strict: bool,
    output: Output,
) -> None:
    """Compare two versions of a catalog: changes are breaking, additive or a patch.

    Prints the version number that the changes need, and whether NEW has it or a later one. Exits
    with 1 if a change is breaking. An empty file stands for a catalog that is not there yet.
    """
    notes: list[str] = []
    if against is not None and old is None:
        results, notes = _since(chosen_projects(ctx, below), below, against)
    elif against is None and below is None and old is not None and new is not None:
        results = [("", _of_files(ctx, old, new))]
    else:
        msg = "name two versions of a catalog, or none and --against COMMIT, perhaps with --below"
        raise click.UsageError(msg, ctx)
    if output.json:
        found = [{"catalog": name, **_object(result)} for name, result in results]
        output.document({"catalogs": found} if against is not None else _object(results[0][1]))
    else:
        for name, result in results:
            _print(output, name, result)
        for note in notes:
            output.note(note)
    failing = any(
        result.impact == "breaking" or (strict and not result.version_fits) for _, result in results
    )
    ctx.exit(ExitCode.FINDINGS if failing else ExitCode.OK)


def _print(output: Output, name: str, result: Diff) -> None:
    place = f"{name}: " if name else ""
    for change in result.changes:
        print_finding(output, place, change.impact, f"{change.path}: {change.reason}")
    if not name or result.changes or not result.version_fits:
        output.note(f"{place}{_verdict(result)}")


def _object(result: Diff) -> dict[str, Any]:
    from heliograph.catalog.outputs import json_entries as entries

    return {
        "impact": result.impact,
        "old_version": result.old_version,
        "new_version": result.new_version,
        "suggested_version": result.suggested_version,
        "version_fits": result.version_fits,
        "changes": [entries.change(each) for each in result.changes],
    }


def _verdict(result: Diff) -> str:
    from heliograph.catalog.checks import diff as differ

    if result.impact is None:
        if result.version_fits:
            return "nothing changed"
        return f"nothing changed, but {result.new_version} is before {result.old_version}"
    counts = ", ".join(
        f"{count} {impact}"
        for impact in ("breaking", "additive", "patch")
        if (count := sum(1 for change in result.changes if change.impact == impact))
    )
    if result.new_version == differ.NONE:
        return f"{counts}; the catalog is gone"
    if result.version_fits:
        return f"{counts}; version {result.new_version} is right for them"
    return (
        f"{counts}; version {result.new_version} does not say so, "
        f"{result.suggested_version} would after {result.old_version}"
    )


# --- two files ---


def _of_files(ctx: click.Context, old: str, new: str) -> Diff:
    from heliograph.catalog.checks import diff as differ

    before, after = _single(old, beside=new), _single(new, beside=old)
    if before is None and after is None:
        raise click.UsageError(f"{old} and {new} are both empty", ctx)
    return differ.compare(before, after)


def _single(given: str, beside: str) -> Document | None:
    """Return a catalog; None for an empty file, as `git show` gives for one that is not there."""
    from heliograph._util.files.reading_and_writing import read_bytes
    from heliograph.catalog import project_settings as project
    from heliograph.catalog.find import is_path
    from heliograph.catalog.loading.loader import load_text

    if not is_path(given) or (Path(given).is_file() and Path(given).stat().st_size):
        return project.load_one(given)
    project.refuse_missing([given])
    # A pipe can be read only once, and lies in no folder with other catalogs.
    text = read_bytes(given)
    return load_text(text, given, beside=beside) if text.strip() else None


# --- an earlier commit ---


def _since(
    projects: Sequence[Project], below: Path | None, commit: str
) -> tuple[list[tuple[str, Diff]], list[str]]:
    """Compare the catalogs of projects with those that they had at a commit, by their names.

    Returns what has changed in each, and what else there is to say.
    """
    from heliograph.catalog import project_settings as project
    from heliograph.catalog.checks import diff as differ

    files = {each.catalog.resolve(): each.catalog for one in projects for each in one.catalogs}
    now = dict(zip(files, project.load_all(files.values()), strict=True))
    with earlier_files(commit, below or Path.cwd()) as earlier:
        before, faulty = _load_earlier(earlier, _settings(earlier, projects, below), files)
        present = {each.name: each for file, each in now.items() if earlier.at(file) not in faulty}
    notes = [f"not compared: {earlier.named(problem)}" for problem in faulty.values()]
    results = [
        (name, differ.compare(before.get(name), present.get(name)))
        for name in dict.fromkeys([*present, *before])
    ]
    left = f" as of {earlier.since}, where this branch left it" if earlier.since else ""
    notes.append(f"{plural(len(results), 'catalog')} compared with {commit}{left}")
    return results, notes


def _settings(earlier: Earlier, projects: Iterable[Project], below: Path | None) -> list[Project]:
    """Return the projects that there were at a commit, also those that are gone."""
    from heliograph.catalog import project_settings as project

    if below is not None:
        folder = earlier.at(below)
        return project.find_below(folder) if folder.is_dir() else []
    found = [project.read_project(earlier.at(each.file)) for each in projects]
    return [each for each in found if each is not None]


def _load_earlier(
    earlier: Earlier, projects: Iterable[Project], files: Iterable[Path]
) -> tuple[dict[str, Document], dict[Path, str]]:
    """Return the catalogs of a commit by their names, and what is wrong with the others."""
    from heliograph.catalog.errors import CatalogError
    from heliograph.catalog.loading.loader import load_document

    known = {each.catalog.resolve() for one in projects for each in one.catalogs}
    found, faulty = {}, {}
    for path in sorted({*known, *map(earlier.at, files)}):
        if path.exists():
            try:
                document = load_document(path)
            except CatalogError as error:
                # The commit that corrects it has to pass.
                faulty[path] = str(error)
            else:
                found[document.name] = document
    return found, faulty
