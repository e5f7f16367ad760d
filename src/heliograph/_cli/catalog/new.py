# SPDX-License-Identifier: Apache-2.0
"""`heliograph catalog new`: create a catalog from the starter template."""

from __future__ import annotations

import click

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.output import Output, json_option
lazy from heliograph._tools.drafts import starter

_EPILOG = """\b
Examples:
  heliograph catalog new shop
  heliograph catalog new shop --output catalogs
"""


@click.command(epilog=_EPILOG)
@click.argument("name")
@click.option(
    "--output", "-o", "directory", metavar="DIR", default=".", help="Directory for NAME.yaml."
)
@json_option
@click.pass_context
def new(ctx: click.Context, name: str, directory: str, output: Output) -> None:
    """Create a commented starter catalog in NAME.yaml.

    An existing file is never overwritten.
    """
    try:
        path = starter.write(name, directory)
    except FileExistsError as error:
        output.fail(ctx, ExitCode.UNREACHABLE, str(error))
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param_hint="NAME") from error
    if output.json:
        output.document({"path": str(path)})
        return
    output.line(str(path))
    output.note(f"Next: edit it, then run: heliograph catalog check {path}")
