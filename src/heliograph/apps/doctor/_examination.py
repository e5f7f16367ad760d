# SPDX-License-Identifier: Apache-2.0
"""Run all diagnostic checks in order, from the installation to a gateway's connectivity."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from heliograph._util.environment_variables import find_misnamed_variables
from heliograph._util.import_errors import install_hint
from heliograph.apps.doctor._findings import Finding, one_line
from heliograph.apps.doctor._installation import extras, versions

DEFAULT_TIMEOUT_S: Final = 5.0
"""The default timeout of each connectivity check, in seconds."""


def examine(
    file: str | os.PathLike[str] | None = None, *, timeout: float = DEFAULT_TIMEOUT_S
) -> Iterator[Finding]:
    """Run all checks and yield their findings.

    Args:
        file: A gateway configuration file. If given, its collector, devices and peers are
            contacted. Devices are read, but never written to.
        timeout: Seconds to wait for each of them. A device has the same response timeout as in
            the gateway, unless that is the default and this one is shorter.
    """
    yield from versions()
    yield from extras()
    yield from _check_libraries()
    for variable in find_misnamed_variables(os.environ):
        yield Finding("setting", variable.name, "failed", variable.problem, variable.fix)
    if file is not None:
        yield from _check_gateway(os.fspath(file), timeout)


def _check_libraries() -> Iterator[Finding]:
    """Report installed libraries whose auto-instrumentation package is missing or broken."""
    try:
        from heliograph.otel._auto_instrumentation import missing_instrumentations
        from heliograph.otel._auto_instrumentation.broken_instrumentations import suggest_fix
        from heliograph.otel._auto_instrumentation.instrumentations import (
            find_broken_instrumentations,
        )
    except ImportError:  # without the extra, nothing is exported
        return
    for library, package in missing_instrumentations.missing_installed_packages():
        text = "not observed by auto_instrument=True"
        if library == "starlette":  # with both, each request would have two traces
            text += ", unless the application uses Starlette's OpenTelemetryMiddleware"
        fix = f"pip install {package} opentelemetry-sdk"
        yield Finding("library", library, "absent", text, fix)
    for entry, failure in find_broken_instrumentations():
        text = f"its instrumentation fails to load: {one_line(failure)}"
        yield Finding("library", entry.name, "failed", text, suggest_fix(entry))


def _check_gateway(file: str, timeout: float) -> Iterator[Finding]:
    try:
        from heliograph.apps.doctor._gateway_checks import check_gateway
        from heliograph.apps.gateway import check_export, load
        from heliograph.catalog import ConfigError
    except ImportError as error:
        # This counts as a failure, because the gateway can't run without these packages either.
        fix = install_hint("gateway")
        yield Finding("file", file, "failed", f"cannot be checked: {one_line(error)}", fix)
        return
    try:
        Path(file).open("rb").close()
    except FileNotFoundError:
        fix = "correct the path, or create one with heliograph gateway --print-default"
        yield Finding("file", file, "failed", "no such file", fix)
        return
    except OSError as error:
        fix = "check the path, and that the current user may read the file"
        yield Finding("file", file, "failed", f"cannot be read: {one_line(error)}", fix)
        return
    try:
        config = load(file)
        check_export(config)
    except ConfigError as error:
        reported = {variable.name for variable in find_misnamed_variables(os.environ)}
        for fault in error.faults:
            if fault.message.partition(" ")[0] not in reported:
                yield Finding("file", file, "failed", str(fault), "correct the file")
        return
    yield from check_gateway(config, file, timeout)
