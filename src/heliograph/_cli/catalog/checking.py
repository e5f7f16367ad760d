# SPDX-License-Identifier: Apache-2.0
"""`heliograph catalog check` and `scan`: validate and lint catalogs, and compare with source."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

import click

from heliograph._cli.catalog.findings import ignore_option, print_finding, strict_option
from heliograph._cli.catalog.projects import below_option, chosen_projects
from heliograph._cli.completion import complete_catalog
from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.output import Output, json_option, plural
lazy from heliograph._tools.checks import scan as scanner
lazy from heliograph._tools.checks.lint import (
    LEVELS,
    RULES,
    LintFinding,
    check_rule_names,
    lint,
    lint_together,
)
lazy from heliograph._tools.checks.scan import SCAN_RULES
lazy from heliograph._tools.generators import json_entries as entries
lazy from heliograph._util.files.problems import FileProblem
lazy from heliograph.catalog import _find as find
lazy from heliograph.catalog._catalog import find_conflicts
lazy from heliograph.catalog._discovery import project_settings
lazy from heliograph.catalog._discovery.project_settings import Project
lazy from heliograph.catalog._model import Document
lazy from heliograph.catalog.errors import CatalogError

_IGNORE_HINT: Final = "--ignore (or `ignore` in pyproject.toml)"


def _is_ignored(
    finding: LintFinding, projects: Sequence[Project], below: Path | None, file: str = ""
) -> bool:
    """Return whether the project of `file`, or else of the finding's location, suppresses it."""
    file = file or (finding.where.file if finding.where is not None else "")
    owners = _find_owners(Path(file).resolve(), projects) if file and below else projects
    names = {finding.rule, f"{finding.rule}:{finding.subject}"}
    return any(names.intersection(project.ignore) for project in owners)


def _find_owners(file: Path, projects: Sequence[Project]) -> list[Project]:
    """Return the projects that list a file as a catalog, or else the closest enclosing one."""
    listing = [
        project
        for project in projects
        if any(entry.catalog.resolve() == file for entry in project.catalogs)
    ]
    by_directory = {project.file.parent.resolve(): project for project in projects}
    enclosing = [by_directory[parent] for parent in file.parents if parent in by_directory]
    return listing or enclosing[:1]


# --- check ---

_CHECK_EPILOG: Final = """\b
Examples:
  heliograph catalog check shop.yaml
  heliograph catalog check shop.yaml --strict --ignore field-example
  heliograph catalog check shop.yaml --ignore attribute-foreign:warehouse.shelf
  heliograph catalog check --below services
"""


@click.command(epilog=_CHECK_EPILOG)
@click.argument("catalogs", metavar="[CATALOG]...", nargs=-1, shell_complete=complete_catalog)
@ignore_option
@strict_option("Also exit with 1 for warnings.")
@below_option
@json_option
@click.pass_context
def check(
    ctx: click.Context,
    catalogs: tuple[str, ...],
    ignore: tuple[str, ...],
    strict: bool,
    below: Path | None,
    output: Output,
) -> None:
    """Validate and lint catalogs.

    Without a CATALOG, checks the project's catalogs. Multiple catalogs are also checked for
    conflicts. Exits with 3 if a catalog can't be loaded, and with 1 if any finding is an error.
    """
    projects = chosen_projects(ctx, below)
    listed = [entry.catalog for project in projects for entry in project.catalogs]
    catalogs = catalogs or tuple(dict.fromkeys(map(project_settings.shorten, listed)))
    if not catalogs:
        msg = "specify a catalog to check; the current project lists none"
        raise click.UsageError(msg, ctx)
    documents, faults = _load_each(catalogs)
    if not faults:
        # Catalogs that are individually valid may still declare the same names, for example if
        # they are two versions of one catalog.
        faults = find_conflicts(documents)
    try:
        check_rule_names(
            [entry for project in projects for entry in project.ignore], [*RULES, *SCAN_RULES]
        )
        findings: list[LintFinding] = []
        for document in documents:
            # Deduplicate findings about a file that several catalogs import fields from.
            findings += [
                finding
                for finding in lint(document, ignore, documents)
                if finding not in findings
                and not _is_ignored(finding, projects, below, document.file)
            ]
        conflicts = lint_together(documents, ignore, findings)
        findings += [finding for finding in conflicts if not _is_ignored(finding, projects, below)]
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param_hint=_IGNORE_HINT) from error
    if output.json:
        output.document(
            {
                "catalogs": [entries.catalog(document) for document in documents],
                "faults": [entries.fault(fault) for fault in faults],
                "findings": [entries.finding(finding) for finding in findings],
            }
        )
    else:
        _print_faults(output, faults)
        _print_findings(output, findings)
        count = plural(len({*map(os.path.realpath, catalogs)}), "catalog")
        output.note(f"{count}: {_summary(faults, findings)}")
    ctx.exit(ExitCode.INVALID if faults else _exit_code(findings, strict=strict))


def _load_each(names_or_paths: Sequence[str]) -> tuple[list[Document], list[FileProblem]]:
    """Return the valid catalogs and the errors of the invalid ones."""
    documents: list[Document] = []
    faults: list[FileProblem] = []
    files: set[Path] = set()
    for name_or_path in names_or_paths:
        try:
            document = find.load_one(name_or_path)
        except CatalogError as error:
            faults += [fault for fault in error.faults if fault not in faults]
            continue
        file = Path(document.file).resolve()
        if file not in files:  # ignore a catalog that is listed twice
            documents.append(document)
        files.add(file)
    return documents, faults


def _exit_code(findings: Iterable[LintFinding], *, strict: bool) -> ExitCode:
    levels = {"error", "warning"} if strict else {"error"}
    failing = any(finding.level in levels for finding in findings)
    return ExitCode.FINDINGS if failing else ExitCode.OK


def _summary(faults: Sequence[FileProblem], findings: Sequence[LintFinding]) -> str:
    counts = []
    for level in LEVELS:
        count = sum(1 for finding in findings if finding.level == level)
        if level == "error":
            count += len(faults)
        if count:
            counts.append(plural(count, level, level if level == "info" else None))
    return ", ".join(counts) or "no problems found"


def _print_faults(output: Output, faults: Iterable[FileProblem]) -> None:
    for fault in faults:
        location = f"{fault.where}: " if fault.where is not None else ""
        print_finding(output, location, "error", str(fault).removeprefix(location))


def _print_findings(output: Output, findings: Iterable[LintFinding]) -> None:
    for finding in findings:
        location = f"{finding.where}: " if finding.where is not None else ""
        print_finding(output, location, finding.level, f"{finding.message} [{finding.rule}]")


# --- scan ---

_SCAN_EPILOG: Final = """\b
Examples:
  heliograph catalog scan src
  heliograph catalog scan src --catalog shop.yaml --strict
  heliograph catalog scan --below .
"""


@click.command(epilog=_SCAN_EPILOG)
@click.argument("sources", metavar="[SRC]...", nargs=-1, type=click.Path())
@click.option(
    "--catalog",
    "catalogs",
    metavar="CATALOG",
    multiple=True,
    shell_complete=complete_catalog,
    help="Catalog whose events must all be emitted. May be repeated.",
)
@ignore_option
@strict_option("Also exit with 1 for warnings.")
@below_option
@json_option
@click.pass_context
def scan(
    ctx: click.Context,
    sources: tuple[str, ...],
    catalogs: tuple[str, ...],
    ignore: tuple[str, ...],
    strict: bool,
    below: Path | None,
    output: Output,
) -> None:
    """Find undeclared events in Python source, and declared events that are never emitted.

    The source is analyzed without being run. Without --catalog, the project's catalogs and all
    installed catalogs are used, and a source that emits one event of a catalog is expected to emit
    all of them. With --below, the catalogs of all projects in DIR are used, and SRC defaults to
    DIR. Exits with 1 for unknown events and unreadable files.
    """
    if not sources and below is None:
        raise click.UsageError("specify the source directory, such as src", ctx)
    for source in sources:
        if source.endswith((".yaml", ".yml")):
            msg = (
                f"{source} is not Python source; specify a source directory, and pass the catalog "
                f"as --catalog {source}"
            )
            raise click.UsageError(msg, ctx)
    sources = sources or (str(below),)
    projects = chosen_projects(ctx, below)
    available = find.catalogs_of(projects)
    named = find.catalogs(catalogs).documents if catalogs else ()
    names = {document.name for document in named}
    documents = [
        *named,
        *(document for document in available.documents if document.name not in names),
    ]
    try:
        complete = names if catalogs else None
        result = scanner.scan(sources, documents, complete, ignore)
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param_hint=_IGNORE_HINT) from error
    findings = [finding for finding in result.findings if not _is_ignored(finding, projects, below)]
    if not result.files:
        output.note(f"warning: no Python files were scanned in {', '.join(sources)}")
    if output.json:
        output.document(
            {
                "files": list(result.files),
                "executions": [entries.execution(site) for site in result.executions],
                "findings": [entries.finding(finding) for finding in findings],
            }
        )
    else:
        _print_findings(output, findings)
        count = plural(len(result.files), "file")
        if result.files or findings:
            output.note(f"{count}: {_summary((), findings)}")
    if strict and not result.files:
        ctx.exit(ExitCode.FINDINGS)
    ctx.exit(_exit_code(findings, strict=strict))
