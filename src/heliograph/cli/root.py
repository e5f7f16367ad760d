# SPDX-License-Identifier: Apache-2.0
"""The outermost command. A new subcommand is one line in the table here."""

from __future__ import annotations

import sys
from typing import Any, Final

import click

from heliograph.cli.exit_codes import ExitCode, known_failure, leave_the_pipe
from heliograph.cli.lazy_commands import LazyCommand, LazyGroup
from heliograph.cli.output import output_of, prepare

_COMMANDS: Final = {
    "beam": LazyCommand("heliograph.cli.beam:beam", "Observe running Erlang and Elixir nodes"),
    "buffer": LazyCommand(
        "heliograph.cli.buffer:buffer", "Show, export or send what waits for a collector"
    ),
    "catalog": LazyCommand(
        "heliograph.cli.catalog:catalog", "Write, read, check and compare catalogs"
    ),
    "cluster": LazyCommand("heliograph.cli.cluster:cluster", "Run nodes of a cluster"),
    "collect": LazyCommand(
        "heliograph.cli.collect:collect", "Receive OpenTelemetry data and show it"
    ),
    "completion": LazyCommand(
        "heliograph.cli.completion:completion", "Print the completion script for a shell"
    ),
    "demo": LazyCommand("heliograph.cli.demo:demo", "See gateways at work for a minute"),
    "doctor": LazyCommand(
        "heliograph.cli.doctor:doctor", "Check the installation and a gateway's connections"
    ),
    "gateway": LazyCommand(
        "heliograph.cli.gateway:gateway", "Poll devices, share them with others, export it all"
    ),
    "modbus": LazyCommand(
        "heliograph.cli.modbus:modbus", "Read, write and simulate Modbus devices"
    ),
    "search": LazyCommand(
        "heliograph.cli.search:search", "Find requests that a service's live page has kept"
    ),
}

_CALLED: Final = "heliograph.cli.called"

_EPILOG: Final = """\b
Examples:
  heliograph catalog new shop
  heliograph catalog check shop.yaml
  heliograph catalog list --json
"""


class RootGroup(LazyGroup):
    """The outermost group: it turns exceptions into one line and an exit code."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Return the called command. Its name is stored, because the import may fail."""
        ctx.meta[_CALLED] = args[0]
        return super().resolve_command(ctx, args)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Look for `--json` before anything can fail."""
        prepare(ctx, args)
        return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        try:
            result = super().invoke(ctx)
            sys.stdout.flush()
        except click.exceptions.Exit:
            raise
        except click.ClickException as error:  # click prints it
            failed = getattr(error, "ctx", None)
            output_of(ctx, failed).failure(error.exit_code, [error.format_message()])
            raise
        except BrokenPipeError:
            ctx.exit(leave_the_pipe())
        except (KeyboardInterrupt, click.Abort):
            ctx.exit(ExitCode.INTERRUPTED)
        except Exception as error:
            known = known_failure(error, ctx.meta.get(_CALLED, ""))
            if known is None:
                raise
            code, lines = known
            output_of(ctx).fail(ctx, code, *lines)
        return result


def _print_version(ctx: click.Context, _parameter: click.Parameter, wanted: bool) -> None:
    if wanted and not ctx.resilient_parsing:
        from importlib.metadata import version

        click.echo(f"heliograph {version('heliograph')}")
        ctx.exit()


@click.group(
    cls=RootGroup,
    lazy=_COMMANDS,
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=_EPILOG,
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help="Print the version and exit.",
)
def root() -> None:
    """A telemetry toolkit for Python, modeled on Erlang's :telemetry."""
