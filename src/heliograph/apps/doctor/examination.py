# SPDX-License-Identifier: Apache-2.0
"""Run all diagnostic checks in order, from the installation to a gateway's connectivity."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

from heliograph.apps.doctor.installation import Finding, extras, one_line, versions

if TYPE_CHECKING:
    from collections.abc import Iterator

    from heliograph.apps.gateway import GatewayConfig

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
    if file is not None:
        yield from _check_gateway(os.fspath(file), timeout)


def _check_libraries() -> Iterator[Finding]:
    """Report installed libraries whose auto-instrumentation package is missing."""
    try:
        from heliograph.otel.libraries import missing_instrumentations
    except ImportError:  # without the extra, nothing is exported
        return
    for library, package in missing_instrumentations.missing_installed_packages():
        text = "not observed by auto_instrument=True"
        yield Finding(
            "library", library, "absent", text, f'pip install "heliograph[otel]" {package}'
        )


def _check_gateway(file: str, timeout: float) -> Iterator[Finding]:
    try:
        from heliograph.apps.gateway import check_export, load
        from heliograph.catalog import ConfigError
    except ImportError as error:
        fix = 'pip install "heliograph[gateway]"'
        yield Finding("file", file, "failed", f"cannot be checked: {one_line(error)}", fix)
        return
    if not Path(file).is_file():
        fix = "correct the path, or create one with heliograph gateway --print-default"
        yield Finding("file", file, "failed", "no such file", fix)
        return
    try:
        config = load(file)
        check_export(config)
    except ConfigError as error:
        for fault in error.faults:
            yield Finding("file", file, "failed", str(fault), "correct the file")
        return
    count = len(config.devices)
    yield Finding("file", file, "ok", f"{count} device{'s' if count != 1 else ''}")
    yield from _check_state_file(config)
    from heliograph.apps.doctor.gateway_checks import (
        check_collector,
        check_connectivity,
        check_disk_buffer,
    )

    yield from check_collector(config, timeout)
    yield from check_disk_buffer(config, timeout)
    yield from asyncio.run(check_connectivity(config, timeout))


def _check_state_file(config: GatewayConfig) -> Iterator[Finding]:
    """Check that the cluster's state file can be written."""
    state = None if config.cluster is None else config.cluster.state
    if state is None:
        return
    if state.parent.is_dir() and os.access(state.parent, os.W_OK):
        yield Finding("state", str(state), "ok", "can be written")
    else:
        fix = f"create the directory {state.parent} and make it writable for the gateway's user"
        yield Finding("state", str(state), "failed", "cannot be written", fix)
