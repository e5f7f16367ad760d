# SPDX-License-Identifier: Apache-2.0
"""The `heliograph catalog` commands that generate files, such as `python` and `grafana`.

Each command builds a mapping of paths to contents, and then prints it, writes it, or compares it
with the files on disk.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import click

from heliograph._cli.catalog.findings import ignore_option
from heliograph._cli.catalog.generated_files import emit_files, find_stale_files
from heliograph._cli.catalog.projects import below_option, chosen_projects
from heliograph._cli.completion import complete_catalog
from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.output import Output, json_option, output_of
lazy from heliograph._tools.checks.lint import lint
lazy from heliograph._tools.generators import alerts as rules
lazy from heliograph._tools.generators import grafana as dashboards
lazy from heliograph._tools.generators import markdown as pages
lazy from heliograph._tools.generators import python as typed_module
lazy from heliograph._tools.generators import standalone as module
lazy from heliograph._tools.generators import vmui as vmui_dashboards
lazy from heliograph._tools.generators import weaver as registry
lazy from heliograph.catalog import _find as find
lazy from heliograph.catalog._discovery import project_settings
lazy from heliograph.catalog._discovery import project_settings as project
lazy from heliograph.catalog._discovery.project_settings import KINDS, Project
lazy from heliograph.catalog._loading.grammar import json_schema
lazy from heliograph.catalog._model import Document
lazy from heliograph.catalog._stale_references import (
    reject_stale_references,
    warn_about_unsafe_declarations,
)

type _Command = Callable[..., Any]


def _render(
    kind: str, document: Document, target: Path, licence: str | None, project: str
) -> dict[Path, str]:
    """Render one kind of output for a catalog, and return the contents by path.

    `project` is the name of the generating project if the catalog belongs to another project.
    """
    if kind == "python":
        return {target: typed_module.render(document, licence=licence)}
    if kind == "standalone":
        if document.foreign_events:
            raise ValueError(
                f"a standalone module can't have a metric on {min(document.foreign_events)!r}, "
                "which is another catalog's event; remove the metric, or omit --standalone"
            )
        return {target: module.render(document, licence=licence)}
    if kind == "markdown":
        return {target: pages.render(document)}
    if kind == "grafana":
        return {target: dashboards.render(document, project)}
    if kind == "vmui":
        return {target: vmui_dashboards.render(document, project)}
    if kind in {"alerts", "plain_alerts"}:
        return {target: rules.render(document, plain=kind == "plain_alerts")}
    return {target / name: text for name, text in registry.render(document).items()}


def _schema() -> str:
    return json.dumps(json_schema(), indent=2) + "\n"


# --- options that the commands share ---


def _check_option(command: _Command) -> _Command:
    option = click.option(
        "--check", is_flag=True, help="Write nothing; exit with 1 if a file is out of date."
    )
    return option(command)


def _output_option(metavar: str, text: str) -> Callable[[_Command], _Command]:
    return click.option(
        "--output", "-o", "target", metavar=metavar, type=click.Path(path_type=Path), help=text
    )


def _generator_command(
    kind: str, example_path: str, summary: str, *options: Callable[[_Command], _Command]
) -> click.Command:
    """Return the command that generates one kind of output from one catalog."""

    def run(
        ctx: click.Context,
        catalog: str | None,
        target: Path | None,
        check: bool,
        output: Output,
        licence: str | None = None,
        standalone: bool = False,
        plain: bool = False,
        ignore: tuple[str, ...] = (),
    ) -> None:
        output_kind = "standalone" if standalone else kind
        alert_check = _AlertCheck(ignore)
        if catalog is None:
            if target is not None:
                msg = "--output requires a CATALOG"
                raise click.UsageError(msg, ctx)
            settings = _require_project(ctx, "or specify a CATALOG")
            files = _render_project(settings, (output_kind,), alert_check, licence, plain=plain)
            if not files:
                msg = f"specify a CATALOG; no catalog in {settings.file} sets {output_kind!r}"
                raise click.UsageError(msg, ctx)
        else:
            if check and target is None:
                msg = "--check requires --output, the file to compare with"
                raise click.UsageError(msg, ctx)
            document = find.load_one(catalog)
            output_kind = "plain_alerts" if plain else output_kind
            files = _render_or_fail(ctx, output_kind, document, target or Path(), licence)
            if kind == "alerts":
                alert_check.report(document, _find_valid_project())
        emit_files(ctx, output, files, check=check, printing=catalog is not None and target is None)
        if alert_check.has_errors:
            ctx.exit(ExitCode.FINDINGS)

    metavar = "DIR" if kind == "weaver" else "FILE"
    run.__doc__ = f"""{summary}

    Prints the result, or writes it with --output. Without a CATALOG, the catalogs and output
    paths come from the project's pyproject.toml.
    """
    example = f"heliograph catalog {kind} shop.yaml --output {example_path}"
    epilog = f"\b\nExamples:\n  {example}\n  {example} --check\n"
    command: _Command = click.pass_context(run)
    decorators: tuple[Callable[[_Command], _Command], ...] = (
        json_option,
        _check_option,
        *options,
        _output_option(metavar, f"The {'directory' if kind == 'weaver' else 'file'} to write."),
        click.argument("catalog", required=False, shell_complete=complete_catalog),
    )
    for decorate in decorators:
        command = decorate(command)
    return click.command(name=kind, epilog=epilog)(command)


def _render_or_fail(
    ctx: click.Context,
    kind: str,
    document: Document,
    target: Path,
    licence: str | None,
    project: str = "",
) -> dict[Path, str]:
    warn_about_unsafe_declarations([document])  # the output lacks the disabled metrics
    try:
        return _render(kind, document, target, licence, project)
    except ValueError as error:
        # The catalog is valid, but two of its names collide in the generated output.
        output_of(ctx).fail(ctx, ExitCode.INVALID, f"{document.file}: {error}")


@dataclass(slots=True)
class _AlertCheck:
    """Prints the linter's findings about alerts, and notes whether any of them is an error."""

    ignore: tuple[str, ...] = ()
    has_errors: bool = False

    def report(self, document: Document, settings: Project | None) -> None:
        ctx = click.get_current_context()
        try:
            findings = lint(document, self.ignore)
        except ValueError as error:
            raise click.BadParameter(str(error), ctx, param_hint="--ignore") from error
        ignored = set(settings.ignore if settings is not None else ())
        for finding in findings:
            is_ignored = finding.rule in ignored or f"{finding.rule}:{finding.subject}" in ignored
            if finding.rule.startswith("alert-") and finding.level != "info" and not is_ignored:
                self.has_errors |= finding.level == "error"
                heading = f"{finding.where or document.file}: {finding.level}"
                output_of(ctx).note(f"{heading}: {finding.message} [{finding.rule}]")


def _find_valid_project() -> Project | None:
    try:
        return project_settings.find()
    except project_settings.ProjectError:
        return None  # a command that names its catalog works without the project


_LICENCE: Final = click.option(
    "--licence", metavar="SPDX", help="License identifier for the first line of the module."
)

_STANDALONE: Final = click.option(
    "--standalone",
    is_flag=True,
    help="Generate a module without dependencies, for a library whose users may have heliograph, "
    "OpenTelemetry or neither.",
)

_PLAIN: Final = click.option(
    "--plain",
    is_flag=True,
    help="Let alerts resolve when their service goes silent, and put at most 20 rules in a group. "
    "For Prometheus before 2.42, Google's scoped rules, Grafana-managed rules and Mimir's limits.",
)

python: click.Command = _generator_command(
    "python",
    "src/shop/events.py",
    "Generate a Python module: a typed handle for each event and span.",
    _LICENCE,
    _STANDALONE,
)
markdown: click.Command = _generator_command(
    "markdown", "docs/events.md", "Generate a reference page in Markdown."
)
weaver: click.Command = _generator_command(
    "weaver", "registry", "Generate a registry for OpenTelemetry Weaver."
)
grafana: click.Command = _generator_command(
    "grafana", "dashboards/shop.json", "Generate a Grafana dashboard."
)
vmui: click.Command = _generator_command(
    "vmui", "vmui/shop.json", "Generate a dashboard for vmui, the VictoriaMetrics web UI."
)
alerts: click.Command = _generator_command(
    "alerts",
    "alerts/shop.yaml",
    "Generate a file of Prometheus alert rules. Exit with 1 if one can never fire.",
    ignore_option,
    _PLAIN,
)


@click.command(epilog="\b\nExamples:\n  heliograph catalog alertmanager --output notifications\n")
@_output_option("DIR", "The directory to write. The default is notifications.")
@json_option
@click.pass_context
def alertmanager(ctx: click.Context, target: Path | None, output: Output) -> None:
    """Write an Alertmanager configuration, its templates and its helper rules.

    Add your receiver to alertmanager.yaml. Existing files are never overwritten.
    """
    package = Path(__file__).parents[2]
    source = package / "notifications"
    if not source.is_dir():  # an editable install reads the checkout
        source = package.parents[1] / "examples/observability/notifications"
    directory = target or Path("notifications")
    names = ("alertmanager.yaml", "rules.yaml", "title.tmpl")
    files = {directory / name: (source / name).read_text("utf-8") for name in names}
    if existing := [path for path in files if path.exists()]:
        msg = f"{existing[0]} already exists; choose another directory with --output"
        raise click.UsageError(msg, ctx)
    emit_files(ctx, output, files, check=False, printing=False)


_SCHEMA_EPILOG: Final = """\b
Examples:
  heliograph catalog schema --output catalog.schema.json
"""


@click.command(epilog=_SCHEMA_EPILOG)
@_output_option("FILE", "The file to write.")
@_check_option
@json_option
@click.pass_context
def schema(ctx: click.Context, target: Path | None, check: bool, output: Output) -> None:
    """Print or write the JSON Schema of the catalog format.

    Editors use it for completion and validation if a catalog's first line is `#
    yaml-language-server: $schema=./catalog.schema.json`.
    """
    if check and target is None:
        msg = "--check requires --output, the file to compare with"
        raise click.UsageError(msg, ctx)
    files = {target or Path(): _schema()}
    emit_files(ctx, output, files, check=check, printing=target is None)


_GENERATE_EPILOG: Final = """\b
  [[tool.heliograph.catalogs]]
  catalog = "shop.yaml"
  python = "src/shop/events.py"
  markdown = "docs/events.md"

\b
Examples:
  heliograph catalog generate
  heliograph catalog generate --check
  heliograph catalog generate --check --below .
"""


@click.command(epilog=_GENERATE_EPILOG)
@_check_option
@below_option
@json_option
@click.pass_context
def generate(ctx: click.Context, check: bool, below: Path | None, output: Output) -> None:
    """Generate all files listed in the project's pyproject.toml, as in this example."""
    alternative = "or use --below DIR for a directory with several projects"
    projects = chosen_projects(ctx, below) or [_require_project(ctx, alternative)]
    files: dict[Path, str] = {}
    text_by_resolved_path: dict[Path, str] = {}
    for settings in projects:
        rendered = _render_project(settings, KINDS, _AlertCheck())
        if settings.schema is not None:
            rendered[settings.schema] = _schema()
        for path, text in rendered.items():
            if text_by_resolved_path.setdefault(path.resolve(), text) != text:
                msg = f"{settings.file} lists {path}, which another project also generates"
                raise click.UsageError(f"{msg}; change one of them", ctx)
        files |= rendered
    if not files:
        msg = f"{projects[0].file} lists no files to generate; add python = FILE to a catalog"
        raise click.UsageError(msg, ctx)
    for stale in find_stale_files(files, below or projects[0].file.parent):
        # It may also have been written with --output.
        output.note(f"{stale} is not listed in pyproject.toml; delete it if it is obsolete")
    emit_files(ctx, output, files, check=check, printing=False)


def _require_project(ctx: click.Context, alternative: str) -> Project:
    settings = project.find()
    if settings is None:
        fix = f"add one as `heliograph catalog generate --help` shows, {alternative}"
        msg = "no pyproject.toml with [tool.heliograph] found in this directory or its parents"
        raise click.UsageError(f"{msg}; {fix}", ctx)
    return settings


def _render_project(
    settings: Project,
    kinds: tuple[str, ...],
    alert_check: _AlertCheck,
    licence: str | None = None,
    *,
    plain: bool = False,
) -> dict[Path, str]:
    """Render a project's outputs of these kinds. The options override the project's settings."""
    documents = find.load_all([entry.catalog for entry in settings.catalogs])
    reject_stale_references(documents)
    files: dict[Path, str] = {}
    for entry, document in zip(settings.catalogs, documents, strict=True):
        project_name = "" if settings.owns(entry.catalog) else settings.name
        for kind in kinds:
            if kind in entry.outputs:
                is_plain = kind == "alerts" and (plain or entry.plain_alerts)
                rendered = _render_or_fail(
                    click.get_current_context(),
                    "plain_alerts" if is_plain else kind,
                    document,
                    entry.outputs[kind],
                    licence or entry.licence,
                    project_name,
                )
                if duplicates := files.keys() & rendered.keys():
                    msg = (
                        f"{settings.file} uses {min(duplicates)} for two outputs; change one of "
                        "them"
                    )
                    raise click.UsageError(msg)
                files.update(rendered)
                if kind == "alerts":
                    alert_check.report(document, settings)
    return files
