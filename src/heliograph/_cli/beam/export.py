# SPDX-License-Identifier: Apache-2.0
"""`heliograph beam export`: export the events of BEAM nodes over OTLP."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click

from heliograph._cli.beam.options import CATALOG, connection_options, node_config
from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.logs import log_to
from heliograph._cli.output import Output, json_option
from heliograph.apps._process_signals import HANG_UP, SIGNALS
lazy from heliograph.apps._beam import DEFAULT, ExportConfig, Exporter, load
lazy from heliograph.apps._beam.config import find_errors

__all__ = ["export"]

_EPILOG: Final = """\b
Examples:
  heliograph beam export shop@127.0.0.1 --endpoint http://127.0.0.1:4318
  heliograph beam export --print-default > nodes.yaml
  heliograph beam export --file nodes.yaml
"""


@click.command(epilog=_EPILOG)
@click.argument("nodes", nargs=-1, metavar="[NODE]...")
@click.option("--endpoint", metavar="URL", help="Overrides OTEL_EXPORTER_OTLP_ENDPOINT.")
@click.option("--service-name", help="Defaults to the node name before the @.")
@click.option("--file", "path", type=click.Path(dir_okay=False), help="Read the nodes from a file.")
@click.option("--standby", is_flag=True, help="Wait while another exporter observes a node.")
@click.option(
    "--span-name",
    "span_names",
    nargs=2,
    multiple=True,
    metavar="SPAN TEMPLATE",
    help="Name a span after its fields.",
)
@click.option(
    "--quiet-span",
    "quiet_spans",
    multiple=True,
    metavar="SPAN",
    help="Export this root span's traces only if they fail.",
)
@click.option("--check", is_flag=True, help="Validate the configuration and exit.")
@click.option("--print-default", is_flag=True, help="Print a starter configuration and exit.")
@CATALOG
@connection_options
@json_option
@click.pass_context
def export(
    ctx: click.Context,
    /,
    nodes: tuple[str, ...],
    endpoint: str | None,
    service_name: str | None,
    path: str | None,
    standby: bool,
    span_names: tuple[tuple[str, str], ...],
    quiet_spans: tuple[str, ...],
    check: bool,
    print_default: bool,
    catalogs: tuple[str, ...],
    output: Output,
    **options: Any,
) -> None:
    """Export nodes' events as traces, metrics and log events until Ctrl-C.

    Survives node and collector restarts. SIGHUP reloads the file.
    """
    if print_default:
        output.line(DEFAULT.rstrip("\n"))
        return
    if (path is None) == (not nodes):
        raise click.UsageError("specify either nodes or --file (see --print-default)", ctx)
    if path is not None:
        if not Path(path).is_file():
            raise FileNotFoundError(2, "no such file", path)
        _warn_about_node_options(ctx, output)
        config = load(path)
        if endpoint is not None:
            config = replace(config, endpoint=endpoint)
    else:
        node_configs = {
            name: replace(
                node_config(name, options),
                catalogs=catalogs or None,
                service_name=service_name,
                standby=standby,
                span_names=dict(span_names),
                quiet_spans=quiet_spans,
            )
            for name in nodes
        }
        config = ExportConfig(node_configs, endpoint)
    if errors := find_errors(config, strict=check):
        output.fail(ctx, ExitCode.INVALID, *errors)
    if check:
        output.note(f"{path or 'the command line'}: {len(config.nodes)} nodes; no errors")
        return
    log_to(output, "beam export")
    asyncio.run(_session(config, endpoint))


def _warn_about_node_options(ctx: click.Context, output: Output) -> None:
    """Report the options that have no effect, because a file has its own settings for each node."""
    file_options = {"--file", "--endpoint", "--check", "--json"}
    ignored = [
        parameter.opts[0]
        for parameter in ctx.command.params
        if ctx.params.get(str(parameter.name)) and file_options.isdisjoint(parameter.opts)
    ]
    if ignored:
        output.note(
            f"heliograph: ignoring {', '.join(ignored)}: with --file, "
            "specify each node's settings in the file"
        )


async def _session(config: ExportConfig, endpoint: str | None) -> None:
    exporter = Exporter(config, endpoint=endpoint)
    loop = asyncio.get_running_loop()

    def on_signal(number: int) -> None:
        loop.call_soon_threadsafe(exporter.reload if number == HANG_UP else exporter.stop)

    SIGNALS.serve(on_signal)
    try:
        await exporter.run()
    finally:
        SIGNALS.end()
