# SPDX-License-Identifier: Apache-2.0
"""`heliograph catalog draft`."""

from __future__ import annotations

import os
import runpy
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from heliograph.cli.output import json_option

if TYPE_CHECKING:
    from collections.abc import Mapping
    from types import TracebackType

    from heliograph.cli.output import Output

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
    "--output", "-o", "folder", metavar="DIR", default=".", help="Folder to write NAME.yaml into."
)
@json_option
@click.pass_context
def draft(
    ctx: click.Context, program: tuple[str, ...], module: bool, folder: str, output: Output
) -> None:
    """Run a Python program, and write catalogs of the events that no catalog declares.

    The events of shop.* go into shop.yaml, when the program ends. An existing file is never
    overwritten. Meanwhile, heliograph exports nothing. Events of child processes are not seen.
    """
    if not program:
        msg = "name a script, or a module after -m"
        raise click.UsageError(msg, ctx)
    if not module and not Path(program[0]).exists():
        msg = f"there is no file {program[0]!r}; write -m before the name of a module"
        raise click.UsageError(msg, ctx)
    _observe(Path(folder).absolute(), output)
    # pytest warns of a plugin that is imported already, unless the plugin's text has this word.
    sys.modules["heliograph"].__doc__ = "PYTEST_DONT_REWRITE"
    # The program can then name a catalog that is still to be written.
    os.environ["OTEL_SDK_DISABLED"] = "true"
    # The signal's own way to end the process would leave no time to write.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    ctx.exit(_run(program, module=module))


def _observe(folder: Path, output: Output) -> None:
    """Note the events until the very end of the process, and write the catalogs then."""
    from heliograph import observe
    from heliograph._util.at_exit import at_last
    from heliograph.catalog.catalog import Catalog
    from heliograph.catalog.errors import CatalogError
    from heliograph.catalog.find import load_installed
    from heliograph.catalog.loading.loader import load_document
    from heliograph.catalog.new.draft import Draft
    from heliograph.catalog.project_settings import find, load_all

    project = find()
    listed = [each.catalog for each in project.catalogs] if project is not None else []
    own = load_all(path for path in listed if path.exists())
    installed = load_installed(own)
    shared = {
        **{os.path.relpath(each.file, folder): each for each in own},
        **{each.name: each for each in installed},
    }
    noted = Draft(
        Catalog([*own, *installed]).events,
        shared={name: each for name, each in shared.items() if not each.events},
    )
    observation, process, here = observe(noted.see), os.getpid(), Path.cwd()

    def write() -> None:
        if os.getpid() != process:  # a fork of the program
            return
        observation.close()
        declared: set[str] = set()
        for name in noted.catalogs():
            with suppress(CatalogError):  # there may be no such file
                declared.update(load_document(here / f"{name}.yaml").events)
        nothing = (
            "heliograph: the program emitted no event that lacks a catalog; to see which "
            "events have one, run: heliograph catalog list"
        )
        write_drafts(noted.catalogs(declared), folder, output, nothing)
        if noted.misnamed:
            output.note(
                f"Left out: {', '.join(noted.misnamed)}. A catalog can declare them if each part "
                "of the name is of a-z, 0-9 and _, and begins with a letter."
            )

    at_last.append(write)


def write_drafts(drafts: Mapping[str, str], folder: Path, output: Output, nothing: str) -> None:
    """Write drafted catalogs into new files, and say which; or why there is none."""
    from heliograph.catalog.new import starter
    from heliograph.catalog.project_settings import shorten

    written = []
    for name, text in drafts.items():
        try:
            written.append(shorten(starter.write_new(name, text, folder)))
        except OSError as error:
            output.note(f"heliograph: {error}")
    if written:
        files = " ".join(written)
        output.note(f"Wrote {files}")
        output.note(f"Next: replace each TODO, then run: heliograph catalog check {files}")
    elif not drafts:
        output.note(nothing)
    if output.json:
        output.document({"paths": written})


def _run(program: tuple[str, ...], *, module: bool) -> int:
    """Run a program as `python` does, and return its exit code."""
    name = program[0] if module else str(Path(program[0]).absolute())
    sys.argv = [name, *program[1:]]  # `runpy` puts the module's file in the first place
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
    except BaseException as error:  # noqa: BLE001 - what the program raises is shown as it is
        frames = _own_frames(error.__traceback__)
        sys.excepthook(type(error), error.with_traceback(frames), frames)
        return 130 if isinstance(error, KeyboardInterrupt) else 1
    return 0


def _own_frames(frames: TracebackType | None) -> TracebackType | None:
    """Return the program's frames, without those of `runpy` and of this module."""
    while frames is not None and frames.tb_frame.f_code.co_filename in {
        __file__,
        "<frozen runpy>",
    }:
        frames = frames.tb_next
    return frames
