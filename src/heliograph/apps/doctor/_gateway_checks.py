# SPDX-License-Identifier: Apache-2.0
"""Runs the checks for a gateway file, and adds the failures that a running gateway reports."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Final

from heliograph.apps.doctor._broker_checks import check_mqtt
from heliograph.apps.doctor._cluster_checks import check_cluster, check_state_file
from heliograph.apps.doctor._device_checks import check_devices
from heliograph.apps.doctor._export_checks import check_collector, check_disk_buffer
from heliograph.apps.doctor._findings import Finding, unchecked
from heliograph.apps.doctor._port_checks import check_ports
from heliograph.apps.doctor._running_gateway import GatewayStatus, fetch_status
from heliograph.apps.gateway._config_warnings import ineffective_settings
lazy from heliograph.apps.gateway import GatewayConfig

# Checks run concurrently so that a hundred unreachable devices don't take minutes.
_MAX_CONCURRENT_CHECKS: Final = 32

# The topic for each part of a running gateway. Any other part is reported as `gateway`.
_TOPICS: Final = {
    "config": "setting",
    "file": "file",
    "health": "port",
    "line": "device",
    "mqtt": "broker",
    "page": "port",
    "peer": "peer",
    "serve": "port",
    "state": "state",
    "store": "store",
}


def check_gateway(config: GatewayConfig, file: str, timeout_s: float) -> Iterator[Finding]:
    """Check a valid gateway file, and everything that it refers to.

    Args:
        config: The contents of the file.
        file: Its path, as the user wrote it.
        timeout_s: Seconds to wait for each response.
    """
    status = fetch_status(config, timeout_s)
    findings = [
        *_check_settings(config, file),
        *check_state_file(config, status),
        *check_collector(config, status, timeout_s),
        *check_disk_buffer(config, status),
        *asyncio.run(_check_connections(config, status, timeout_s)),
        *_check_beam_nodes(config, status),
        *check_ports(config, status),
    ]
    yield from _merge_failures(findings, list(_running_failures(status)))
    if status.is_unreadable:
        text = "not checked, because the server at this address returned no valid status"
        fix = "if it is a gateway, it may be stuck or outdated, so restart it"
        yield unchecked("gateway", str(config.health), text, fix)


def _check_settings(config: GatewayConfig, file: str) -> Iterator[Finding]:
    """Report the same as `heliograph gateway --check`, but leave ports to `check_ports`."""
    problems = () if config.handlers is None else config.handlers.lacking
    for problem in problems:
        yield Finding("file", file, "failed", str(problem), "correct the handler's config")
    if not problems:
        count = len(config.devices)
        yield Finding("file", file, "ok", f"{count} device{'s' if count != 1 else ''}")
    for key, mistake in config.mistakes.items():
        text, _, fix = mistake.partition("; ")
        yield Finding("setting", key, "failed", text, fix)
    for warning in ineffective_settings(config):
        text, _, fix = warning.partition("; ")
        yield Finding("setting", file, "absent", text, fix)


async def _check_connections(
    config: GatewayConfig, status: GatewayStatus, timeout_s: float
) -> list[Finding]:
    limiter = asyncio.Semaphore(_MAX_CONCURRENT_CHECKS)
    results = await asyncio.gather(
        check_mqtt(config, timeout_s),
        check_devices(config, status, limiter, timeout_s),
        check_cluster(config, status, limiter, timeout_s),
    )
    return [finding for findings in results for finding in findings]


def _check_beam_nodes(config: GatewayConfig, status: GatewayStatus) -> Iterator[Finding]:
    for name in config.beam:
        state = status.nodes.get(name, {})
        if state.get("connected"):
            yield Finding("node", name, "ok", "the running gateway is connected to it")
        elif "failure" in state:
            text = f"the running gateway reports: {state['failure']}"
            yield Finding("node", name, "failed", text)
        else:
            text = "not checked, because the doctor doesn't connect to BEAM nodes"
            yield unchecked("node", name, text, "try heliograph beam watch")


def _running_failures(status: GatewayStatus) -> Iterator[Finding]:
    for part, about, message in status.failures:
        text, _, fix = message.partition("; ")
        topic = _TOPICS.get(part, "gateway")
        yield Finding(topic, about, "failed", f"the running gateway reports: {text}", fix)


def _merge_failures(findings: list[Finding], reported: list[Finding]) -> Iterator[Finding]:
    """Add a running gateway's failures, so that no subject fails twice or both passes and fails.

    A direct check that failed is more recent, so it takes precedence. Any other result yields to
    the gateway's, which may run as another user or with another environment.
    """
    failed_directly = {
        (finding.topic, finding.subject) for finding in findings if finding.status == "failed"
    }
    failed_in_gateway = {(finding.topic, finding.subject) for finding in reported}
    for finding in findings:
        if finding.status == "failed" or (finding.topic, finding.subject) not in failed_in_gateway:
            yield finding
    for finding in reported:
        if (finding.topic, finding.subject) not in failed_directly:
            yield finding
