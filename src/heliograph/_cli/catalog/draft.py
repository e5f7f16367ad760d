# SPDX-License-Identifier: Apache-2.0
"""`heliograph catalog draft`: run an application and infer catalogs from its events."""

from __future__ import annotations

import os
import runpy
import signal
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Final

import click

from heliograph._cli.output import Output, json_option
lazy from heliograph import observe
lazy from heliograph._core.declared_catalogs import is_embedded_event
lazy from heliograph._tools.drafts import starter
lazy from heliograph._tools.drafts.draft import Draft
lazy from heliograph._util.at_exit import final_callbacks
lazy from heliograph.catalog._catalog import Catalog
lazy from heliograph.catalog._discovery.project_settings import find, shorten
lazy from heliograph.catalog._discovery.registry import own_files
lazy from heliograph.catalog._find import load_all, load_installed
lazy from heliograph.catalog._loading.loader import load_document
lazy from heliograph.catalog.errors import CatalogError

_EPILOG: Final = """\b
Examples:
  heliograph catalog draft app.py
  heliograph catalog draft -m pytest tests
  heliograph catalog draft --output catalogs -m uvicorn shop:app
"""


@click.command(epilog=_EPILOG, context_settings={"allow_interspersed_args": False})
@click.argument("program", metavar="PROGRAM [ARGS]...", nargs=-1, type=click.UNPROCESSED)
@click.option("-m", "module", is_flag=True, help="PROGRAM is a module, as for `python -m`.")
@click.option(
    "--output", "-o", "directory", metavar="DIR", default=".", help="Directory for NAME.yaml."
)
@json_option
@click.pass_context
def draft(
    ctx: click.Context, program: tuple[str, ...], module: bool, directory: str, output: Output
) -> None:
    """Run a Python program and draft catalogs for its undeclared events.

    When the program exits, events named shop.* are written to shop.yaml. An existing file is never
    overwritten. Export is disabled during the run, and events from child processes are not
    recorded.
    """
    if not program:
        msg = "specify a script, or a module with -m"
        raise click.UsageError(msg, ctx)
    if not module and not Path(program[0]).exists():
        msg = f"file {program[0]!r} not found; use -m to run a module"
        raise click.UsageError(msg, ctx)
    _observe(Path(directory).absolute(), output)
    # pytest warns about a plugin that is already imported, unless its docstring has this marker.
    sys.modules["heliograph"].__doc__ = "PYTEST_DONT_REWRITE"
    # With export disabled, the program can refer to a catalog that doesn't exist yet.
    os.environ["OTEL_SDK_DISABLED"] = "true"
    # The default SIGTERM action would skip the exit hook that writes the drafts.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    ctx.exit(_run(program, module=module))


def _observe(directory: Path, output: Output) -> None:
    """Record events, and write the drafts as the last step of process shutdown."""
    find()  # report invalid settings before the application starts
    project_catalogs = [*{document.name: document for document in load_all(own_files())}.values()]
    installed = load_installed(project_catalogs)
    shared = {
        **{os.path.relpath(document.file, directory): document for document in project_catalogs},
        **{document.name: document for document in installed},
    }
    recorder = Draft(
        Catalog([*project_catalogs, *installed]).events,
        shared={name: document for name, document in shared.items() if not document.events},
    )

    def record(event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]) -> None:
        # A draft would replace the library's own catalog, and export its sensitive fields.
        if not is_embedded_event(event):
            recorder.record(event, measurements, metadata)

    observation = observe(record)
    pid = os.getpid()
    cwd = Path.cwd()

    def write() -> None:
        if os.getpid() != pid:  # running in a forked child
            return
        observation.close()
        existing = [*project_catalogs, *installed]
        for name in recorder.catalogs(existing=existing):
            with suppress(CatalogError):  # there may be no such file
                existing.append(load_document(cwd / f"{name}.yaml"))
        declared = {event for document in existing for event in document.events}
        empty_message = (
            "heliograph: the application emitted no undeclared events; to list the declared "
            "events, run: heliograph catalog list"
        )
        write_drafts(recorder.catalogs(declared, existing), directory, output, empty_message)
        if recorder.invalid_names:
            output.note(
                f"Skipped: {', '.join(recorder.invalid_names)}. Each segment of an event name "
                "must start with a letter and contain only a-z, 0-9 and _."
            )

    final_callbacks.append(write)


def write_drafts(
    drafts: Mapping[str, str], directory: Path, output: Output, empty_message: str
) -> None:
    """Write drafts to new files and report their paths, or print `empty_message` if none exist."""
    written = []
    for name, text in drafts.items():
        try:
            written.append(shorten(starter.write_new(name, text, directory)))
        except OSError as error:
            output.note(f"heliograph: {error}")
    if written:
        files = " ".join(written)
        output.note(f"Wrote {files}")
        output.note(f"Next: replace each TODO, then run: heliograph catalog check {files}")
    elif not drafts:
        output.note(empty_message)
    if output.json:
        output.document({"paths": written})


def _run(program: tuple[str, ...], *, module: bool) -> int:
    """Run a program as `python` does, and return its exit code."""
    name = program[0] if module else str(Path(program[0]).absolute())
    sys.argv = [name, *program[1:]]  # `runpy` replaces argv[0] with the module's path
    if not sys.flags.safe_path:
        sys.path[0] = str(Path.cwd() if module else Path(name).resolve().parent)
    try:
        if module:
            runpy.run_module(name, run_name="__main__", alter_sys=True)
        else:
            runpy.run_path(name, run_name="__main__")
    except SystemExit as end:
        if end.code is None or isinstance(end.code, int):
            return end.code or 0
        click.echo(end.code, err=True)
        return 1
    except BaseException as error:  # noqa: BLE001 - print the program's exception as Python would
        frames = _program_frames(error.__traceback__)
        sys.excepthook(type(error), error.with_traceback(frames), frames)
        return 130 if isinstance(error, KeyboardInterrupt) else 1
    return 0


def _program_frames(frames: TracebackType | None) -> TracebackType | None:
    """Strip the leading frames of `runpy` and this module from a traceback."""
    while frames is not None and frames.tb_frame.f_code.co_filename in {
        __file__,
        "<frozen runpy>",
    }:
        frames = frames.tb_next
    return frames
