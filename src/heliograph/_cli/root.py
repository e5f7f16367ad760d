# SPDX-License-Identifier: Apache-2.0
"""The root command group. To add a subcommand, add an entry to `_COMMANDS`."""

from __future__ import annotations

import sys
from typing import Any, Final
lazy from importlib.metadata import version

import click

from heliograph._cli.exit_codes import ExitCode, known_failure
from heliograph._cli.lazy_commands import LazyCommand, LazyGroup
from heliograph._cli.output import output_of, prepare
from heliograph._util.environment_variables import warn_misnamed_variables

_COMMANDS: Final = {
    "beam": LazyCommand("heliograph._cli.beam:beam", "Observe running Erlang and Elixir nodes"),
    "buffer": LazyCommand("heliograph._cli.buffer:buffer", "Inspect, export or send a disk buffer"),
    "catalog": LazyCommand(
        "heliograph._cli.catalog:catalog", "Write, read, check and compare catalogs"
    ),
    "cluster": LazyCommand("heliograph._cli.cluster:cluster", "Run or simulate cluster nodes"),
    "collect": LazyCommand(
        "heliograph._cli.collect:collect", "Receive OpenTelemetry data and print it"
    ),
    "completion": LazyCommand(
        "heliograph._cli.completion:completion", "Print the completion script for a shell"
    ),
    "demo": LazyCommand("heliograph._cli.demo:demo", "Run a one-minute gateway demo"),
    "doctor": LazyCommand(
        "heliograph._cli.doctor:doctor", "Check the installation and a gateway's connections"
    ),
    "gateway": LazyCommand(
        "heliograph._cli.gateway:gateway", "Poll Modbus devices and export their readings"
    ),
    "modbus": LazyCommand(
        "heliograph._cli.modbus:modbus", "Read, write and simulate Modbus devices"
    ),
    "search": LazyCommand(
        "heliograph._cli.search:search", "Search the requests stored by a live page"
    ),
}

# These commands report a misnamed environment variable themselves, as an error if they validate.
_CHECKS_VARIABLES: Final = frozenset({"beam", "doctor", "gateway"})

_COMMAND_NAME_KEY: Final = "heliograph.cli.called"

_EPILOG: Final = """\b
Examples:
  heliograph catalog new shop
  heliograph catalog check shop.yaml
  heliograph catalog list --json
"""


class RootGroup(LazyGroup):
    """The root group, which converts known exceptions into a message and an exit code."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Return the invoked command, first storing its name in case the import fails."""
        ctx.meta[_COMMAND_NAME_KEY] = args[0]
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
            ctx.exit(ExitCode.OK)  # the reader has seen enough
        except KeyboardInterrupt, click.Abort:
            ctx.exit(ExitCode.INTERRUPTED)
        except Exception as error:
            known = known_failure(error, ctx.meta.get(_COMMAND_NAME_KEY, ""))
            if known is None:
                raise
            code, lines = known
            output_of(ctx).fail(ctx, code, *lines)
        return result


def _print_version(ctx: click.Context, _parameter: click.Parameter, wanted: bool) -> None:
    if wanted and not ctx.resilient_parsing:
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
@click.pass_context
def root(ctx: click.Context) -> None:
    """A telemetry toolkit for Python, modeled on Erlang's :telemetry."""
    if ctx.invoked_subcommand not in _CHECKS_VARIABLES:
        warn_misnamed_variables()
