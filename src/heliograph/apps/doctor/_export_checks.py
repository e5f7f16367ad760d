# SPDX-License-Identifier: Apache-2.0
"""Checks a gateway's collector and its disk buffer."""

from __future__ import annotations

import errno
import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from opentelemetry.sdk.metrics.export import MetricsData

from heliograph._util.formatting import format_size
from heliograph.apps.doctor._findings import Finding, format_elapsed, one_line, unchecked
from heliograph.apps.gateway._export_settings import is_exported, settings
from heliograph.otel._delivery.batched_requests import encode
from heliograph.otel._delivery.delivery_policy import ExportResult, ExportStatus
from heliograph.otel._delivery.transport import Poster
from heliograph.otel._settings.configuration import NO_ENDPOINT
from heliograph.store._inspection import inspect_buffer
from heliograph.store._locations import check_free_space
from heliograph.store._settings import SIGNALS
lazy from heliograph.apps.doctor._running_gateway import GatewayStatus
lazy from heliograph.apps.gateway import GatewayConfig
lazy from heliograph.otel._settings.configuration import Destination, Signal

# An empty payload for each signal, which collectors accept without recording anything.
_EMPTY_PAYLOADS: Final[dict[Signal, Any]] = {
    "traces": [],
    "metrics": MetricsData(resource_metrics=[]),
    "logs": [],
}
_CREDENTIALS_FIX: Final = "check the credentials in otlp.headers or OTEL_EXPORTER_OTLP_HEADERS"
_UNREACHABLE_FIX: Final = "check otlp.endpoint, and that a collector runs there"
# Suggested fixes by the exporter's error code.
_EXPORT_FIXES: Final = {
    "http_401": _CREDENTIALS_FIX,
    "http_403": _CREDENTIALS_FIX,
    "grpc_unauthenticated": _CREDENTIALS_FIX,
    "grpc_permission_denied": _CREDENTIALS_FIX,
    "http_404": "check that the collector accepts this signal at this path, or set otlp.signals",
    "grpc_unimplemented": "check that the collector accepts this signal, or set otlp.signals",
    "garbage": "check otlp.endpoint and otlp.protocol",
    "tls": "check the scheme of otlp.endpoint, and the certificates",
    "timeout": "check otlp.endpoint, the collector and any firewall in between",
    "unreachable": _UNREACHABLE_FIX,
    "grpc_unavailable": _UNREACHABLE_FIX,
    "unsendable": "check the section otlp and the OTEL_* environment variables",
}
# Suggested fixes by drop reason.
_DROP_FIXES: Final = {
    "store_full": "raise disk_buffer.size, or find out why the collector was unreachable",
    "too_old": "raise disk_buffer.age, or find out why the collector was unreachable",
    "disk_full": "free some space",
    "damaged": "check the disk",
    "refused": "view them with heliograph buffer export --refused",
    "rejected": "check the collector's log",
}
_OTHER_USER_FIX: Final = "run the doctor as the gateway's user"
# An older backlog counts as a failure. This is longer than a collector takes to restart.
_MAX_BACKLOG_AGE_S: Final = 900.0


def check_collector(
    config: GatewayConfig, status: GatewayStatus, timeout_s: float
) -> Iterator[Finding]:
    """Send an empty request for each signal, and report the failures of a running export."""
    destinations = settings(config).destinations if is_exported(config) else {}
    for signal, destination in destinations.items():
        timeout = min(timeout_s, destination.timeout)
        yield _check_destination(signal, destination._replace(timeout=timeout))
    if not destinations and status.exports:
        text = "not checked, because the running gateway has other export settings"
        yield unchecked("collector", "unknown", text, "run the doctor with its OTEL_* variables")
    elif not destinations:
        fix = "add the section otlp to export it"
        if is_exported(config):
            fix = "check otlp.signals and the OTEL_* environment variables"
        elif config.mqtt is not None:
            fix = "the broker gets the values; add the section otlp for a collector"
        yield Finding("collector", "none", "absent", "nothing is exported", fix)

    for name, export in status.exports.items():
        if export.get("unavailable"):
            text = f"the running gateway can't export them: {export.get('error', 'see its log')}"
            yield Finding("collector", name, "failed", text)


def _check_destination(signal: Signal, destination: Destination) -> Finding:
    subject = destination.shown
    if destination.exporter is not None or destination.endpoint == NO_ENDPOINT:
        return unchecked("collector", subject, f"{signal} don't use the built-in OTLP client")
    started_at = time.monotonic()
    try:
        poster = Poster(signal, destination, "heliograph-doctor")
    except (OSError, ImportError) as error:  # the message names the file or the package
        return Finding("collector", subject, "failed", f"{signal}: {error}")
    with closing(poster):
        request = encode(signal, _EMPTY_PAYLOADS[signal])
        result = request if isinstance(request, ExportResult) else poster.post(request)
    message = " ".join(result.text.split())
    if result.status is not ExportStatus.DELIVERED:
        fix = _EXPORT_FIXES.get(result.code, "check the collector's log")
        return Finding("collector", subject, "failed", f"{signal}: {message or result.code}", fix)
    text = f"accepted {signal} in {format_elapsed(started_at)}"
    if message:  # a warning from the collector, or a response that couldn't be read
        return unchecked("collector", subject, f"{text}, but: {message}")
    return Finding("collector", subject, "ok", text)


def check_disk_buffer(config: GatewayConfig, status: GatewayStatus) -> Iterator[Finding]:
    """Check that the disk buffer is writable, and report its backlog and any dropped data."""
    disk_buffer = config.disk_buffer
    running_directory = status.disk_buffer.get("directory")
    if disk_buffer is None:
        if is_exported(config):
            fix = "remove disk_buffer: false"
            yield Finding("store", "none", "absent", "data is lost during a collector outage", fix)
    elif running_directory and _is_same_buffer(config, disk_buffer.directory, running_directory):
        # If the gateway can't write there, the failure that it reports replaces this finding.
        yield Finding("store", running_directory, "ok", "the running gateway buffers data there")
        yield from _check_backlog(Path(running_directory), disk_buffer.journal)
    elif is_exported(config):
        yield _check_writable(Path(disk_buffer.directory), disk_buffer.size)
        yield from _check_backlog(Path(disk_buffer.directory), disk_buffer.journal)

    for signal, export in status.exports.items():
        for reason, count in export.get("dropped", {}).items():
            if not count:
                continue
            items = f"1 item of {signal} was" if count == 1 else f"{count:,} items of {signal} were"
            text = f"{items} dropped since the gateway started: {reason}"
            fix = _DROP_FIXES.get(reason, "check the gateway's log")
            yield Finding("store", running_directory or "none", "failed", text, fix)


def _is_same_buffer(
    config: GatewayConfig, configured: str | os.PathLike[str], running: str
) -> bool:
    """Return whether a running gateway's buffer is the one that the file specifies.

    A service resolves a relative path against its state directory, and a user who runs the same
    file resolves it against the file's directory.
    """
    path = Path(configured)
    base = config.path.parent.absolute()
    if not path.is_relative_to(base):
        return os.path.realpath(path) == os.path.realpath(running)
    return running.endswith(f"/{path.relative_to(base)}")


def _check_writable(directory: Path, max_size: int) -> Finding:
    started_at = time.monotonic()
    try:
        # Don't create the directory, because it would be owned by the user who runs the doctor.
        existing = next(path for path in (directory, *directory.parents) if path.exists())
        with tempfile.TemporaryFile(dir=existing) as file:
            file.write(bytes(4096))
            file.flush()
            os.fsync(file.fileno())
        check_free_space(existing)
        disk = os.statvfs(existing)
    except OSError as error:
        fix = "check disk_buffer.directory"
        if error.errno == errno.ENOSPC:
            fix = "free disk space"
        elif isinstance(error, PermissionError):
            fix = f"{_OTHER_USER_FIX}, give that user write access, or change disk_buffer.directory"
        text = f"cannot be written: {one_line(error)}"
        return Finding("store", str(directory), "failed", text, fix)
    free = format_size(disk.f_bavail * disk.f_frsize)
    text = (
        f"a write by the current user takes {format_elapsed(started_at)}; "
        f"{free} free, buffer limit {format_size(max_size)}"
    )
    return Finding("store", str(directory), "ok", text)


def _check_backlog(directory: Path, journal: str | os.PathLike[str] | None) -> Iterator[Finding]:
    """Report the backlog, including data left by gateways that have exited."""
    subject = str(directory)
    try:
        subdirectories = inspect_buffer(directory, journal)
    except FileNotFoundError, NotADirectoryError:
        return  # the buffer has never been used
    except OSError as error:
        text = f"the backlog can't be read: {one_line(error)}"
        fix = _OTHER_USER_FIX if isinstance(error, PermissionError) else ""
        yield unchecked("store", subject, text, fix)
        return
    errors = [error for contents in subdirectories for error in contents.unreadable.values()]
    if errors:
        yield unchecked("store", subject, f"part of the backlog can't be read: {errors[0]}")
    for signal in SIGNALS:
        amounts = [contents.waiting[signal] for contents in subdirectories]
        items = sum(amount.items for amount in amounts)
        if not items:
            continue
        oldest_at = min(amount.since for amount in amounts if amount.items) / 1e9
        since = datetime.fromtimestamp(oldest_at, UTC).isoformat(timespec="seconds")
        if items == 1:
            text = f"1 item of {signal} has been buffered since {since}"
        else:
            text = f"{items:,} items of {signal} are buffered, the oldest since {since}"
        if time.time() - oldest_at < _MAX_BACKLOG_AGE_S:
            yield Finding("store", subject, "ok", text)
        else:
            fix = "check that the gateway is running and that the collector responds"
            yield Finding("store", subject, "failed", text, fix)
