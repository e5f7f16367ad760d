# SPDX-License-Identifier: Apache-2.0
"""The `heliograph` command-line interface (CLI).

Subcommands are imported lazily. Help, version and completion scripts only require click.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
lazy from importlib.metadata import version

from heliograph._cli.exit_codes import ExitCode
lazy from heliograph._cli.missing_packages import hint
lazy from heliograph.apps._process_signals import SIGNALS

__all__ = ["ExitCode", "main"]


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the CLI.

    Args:
        arguments: The arguments after `heliograph`. Defaults to `sys.argv[1:]`.

    Returns:
        The exit code, one of `ExitCode`.
    """
    _open_closed_streams()
    if arguments is None and sys.argv[1:2] == ["gateway"]:
        # The command's imports take about a second, during which a SIGHUP would kill the gateway.
        SIGNALS.hold()
    try:
        from heliograph._cli.root import root  # noqa: PLC0415 - needs an extra
    except ModuleNotFoundError as error:
        if error.name != "click":
            raise
        called = (sys.argv[1:] if arguments is None else [*arguments])[:1]
        if called == ["--version"]:
            sys.stdout.write(f"heliograph {version('heliograph')}\n")
            return ExitCode.OK
        sys.stderr.write(f"heliograph: {hint(''.join(called), 'click')}\n")
        return ExitCode.INVALID
    for stream in (sys.stdout, sys.stderr):
        # Escape characters that the terminal can't encode instead of raising.
        reconfigure = getattr(stream, "reconfigure", None)
        if reconfigure is not None:
            reconfigure(errors="backslashreplace")
    try:
        root.main(args=arguments and list(arguments), prog_name="heliograph")
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else ExitCode.FINDINGS
    except KeyboardInterrupt:
        return ExitCode.INTERRUPTED
    finally:
        _discard_unwritable_output()


def _discard_unwritable_output() -> None:
    """Redirect a stream to the null device if its pipe is broken or its disk is full.

    Otherwise Python's own flush at exit would fail and replace the exit code with 120.
    """
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError:
            devnull = os.open(os.devnull, os.O_WRONLY)
            os.dup2(devnull, stream.fileno())
            os.close(devnull)


def _open_closed_streams() -> None:
    """Open the null device for each standard stream that the caller has closed.

    Otherwise the next file or socket would reuse the stream's file descriptor, and code that uses
    the standard stream would read or write that file instead.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            stream = open(os.devnull, mode, encoding="utf-8")  # noqa: PTH123, SIM115 - it stays open
            os.set_inheritable(stream.fileno(), True)
            setattr(sys, name, stream)
