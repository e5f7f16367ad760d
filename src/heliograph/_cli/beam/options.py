# SPDX-License-Identifier: Apache-2.0
"""Connection options and helpers shared by the `heliograph beam` commands."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import reduce
from pathlib import Path
from typing import Any, Final

import click

from heliograph._cli.exit_codes import ExitCode
from heliograph.apps._process_signals import HANG_UP, SIGNALS
lazy from heliograph._cli.output import Output
lazy from heliograph.apps._beam import NodeConfig
lazy from heliograph.beam import BeamError, RefusedError, UnreachableError

__all__ = ["CATALOG", "connection_options", "node_config", "run"]

_FILE: Final = click.Path(dir_okay=False)

CATALOG: Final = click.option(
    "--catalog",
    "catalogs",
    metavar="CATALOG",
    multiple=True,
    help="Defaults to those of the node's libraries.",
)

_OPTIONS: Final = (
    click.option(
        "--cookie-file",
        type=_FILE,
        help="Defaults to Erlang's cookie file.",
    ),
    click.option("--port", type=click.IntRange(1, 65535), help="Node port; skips the EPMD lookup."),
    click.option("--epmd-port", type=click.IntRange(1, 65535), help="EPMD port, if not 4369."),
    click.option("--tls-ca-file", type=_FILE, help="CA certificate; enables TLS."),
    click.option("--tls-certificate", type=_FILE, help="Client certificate."),
    click.option("--tls-key", type=_FILE, help="Private key, if in a separate file."),
)


def connection_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the connection options, whose values the command passes to `node_config`."""
    return reduce(lambda decorated, option: option(decorated), reversed(_OPTIONS), command)


def node_config(node: str, options: dict[str, Any]) -> NodeConfig:
    """Build a node's connection settings from the command's options.

    Raises:
        click.UsageError: The node name is invalid, or the TLS options are incomplete.
    """
    name, _, host = node.partition("@")
    if not name or not host or "@" in host:
        raise click.UsageError(f"invalid node name {node!r}: expected NAME@HOST")
    tls = {
        key: Path(options[f"tls_{key}"])
        for key in ("ca_file", "certificate", "key")
        if options[f"tls_{key}"] is not None
    }
    if tls and "ca_file" not in tls:
        option = "--tls-certificate" if "certificate" in tls else "--tls-key"
        raise click.UsageError(f"{option} needs --tls-ca-file to verify the node")
    if "key" in tls and "certificate" not in tls:
        raise click.UsageError("--tls-key needs --tls-certificate")
    cookie = options["cookie_file"]
    return NodeConfig(
        node,
        cookie_file=None if cookie is None else Path(cookie),
        port=options["port"],
        epmd_port=options["epmd_port"],
        tls=tls or None,
    )


def run(ctx: click.Context, output: Output, main: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine until it returns or a signal cancels it, and report a `BeamError`."""

    async def session() -> None:
        task = asyncio.ensure_future(main)
        loop = asyncio.get_running_loop()

        def on_signal(number: int) -> None:
            if number != HANG_UP:
                loop.call_soon_threadsafe(task.cancel)

        SIGNALS.serve(on_signal)
        try:
            await task
        except asyncio.CancelledError:
            pass
        finally:
            SIGNALS.end()

    try:
        asyncio.run(session())
    except BeamError as error:
        unreachable = isinstance(error, UnreachableError | RefusedError)
        output.fail(ctx, ExitCode.UNREACHABLE if unreachable else ExitCode.INVALID, str(error))
