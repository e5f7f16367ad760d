# SPDX-License-Identifier: Apache-2.0
"""Checks a gateway's membership file, its certificate and its peers.

The doctor never joins the cluster, because the peers would add it to their membership. It only
reads the first message that a peer sends, so it can't verify a secret or `bind_names`.
"""

from __future__ import annotations

import asyncio
import math
import os
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import anyio

from heliograph.apps.doctor._findings import Finding, format_elapsed, one_line, unchecked
from heliograph.apps.gateway._cluster.peers import is_unrelated_file
from heliograph.apps.gateway._config.gateway_config import Cluster
from heliograph.erlang.errors import reason_of
from heliograph.partisan import DecodeError, StateError, Tls
from heliograph.partisan._addresses import resolve
from heliograph.partisan._cluster_secret import load_keyring
from heliograph.partisan._transport.statefile import StateFile
from heliograph.partisan._transport.tls import inspect_certificate
from heliograph.partisan.discovery._discoverer import query_node_name
from heliograph.partisan.errors import AuthenticationError
from heliograph.partisan.wire import ListenAddr
lazy from heliograph.apps.doctor._running_gateway import GatewayStatus
lazy from heliograph.apps.gateway import GatewayConfig


def check_state_file(config: GatewayConfig, status: GatewayStatus) -> Iterator[Finding]:
    """Check that the cluster's membership file can be loaded and written."""
    path = None if config.cluster is None else config.cluster.state
    if path is None:
        return
    if os.access(path.parent, os.W_OK | os.X_OK) and path.parent.is_dir():
        yield _check_membership(path)
    elif status.runs_same_file:
        text = "not checked, because the current user can't write it"
        yield unchecked("state", str(path), text, "run the doctor as the gateway's user")
    else:
        fix = f"make sure that {path.parent} exists, and that the gateway's user may write there"
        yield Finding("state", str(path), "failed", "cannot be written by the current user", fix)


def _check_membership(path: Path) -> Finding:
    try:
        StateFile(path).load()
    except DecodeError, StateError:
        if is_unrelated_file(path):
            fix = "correct cluster.state, or remove the file"
            return Finding("state", str(path), "failed", "is not a membership file", fix)
        return Finding("state", str(path), "absent", "is damaged, so the gateway will reset it")
    except OSError as error:
        text = f"cannot be read by the current user: {one_line(error)}"
        return Finding("state", str(path), "failed", text, "check cluster.state and the file")
    return Finding("state", str(path), "ok", "can be written by the current user")


async def check_cluster(
    config: GatewayConfig, status: GatewayStatus, limiter: asyncio.Semaphore, timeout_s: float
) -> list[Finding]:
    """Check the gateway's certificate, and contact its seeds concurrently."""
    cluster = config.cluster
    if cluster is None:
        return []
    try:
        has_secret = load_keyring(cluster.secret) is not None
    except ValueError as error:
        return [Finding("peer", cluster.name, "failed", one_line(error))]
    findings = []
    context = None
    if cluster.tls is not None:
        finding, context = _check_certificate(cluster, cluster.tls)
        findings.append(finding)

    async def check_peer(name: str, address: str) -> Finding:
        subject = f"{name} at {address}"
        if cluster.tls is not None and context is None:
            text = "not checked, because this gateway's certificate can't be used"
            return unchecked("peer", subject, text)
        try:
            async with limiter:
                started_at = time.monotonic()
                with anyio.fail_after(timeout_s):
                    greeting = await _read_greeting(address, context)
        except OSError as error:
            return Finding("peer", subject, "failed", *_diagnose_peer(error, timeout_s))
        if greeting.name != name:
            fix = "correct its name or its address in cluster.seeds"
            return Finding("peer", subject, "failed", f"{greeting.name} listens there", fix)
        if has_secret and not greeting.requires_secret:
            text = "has no secret, but this gateway has one"
            return Finding("peer", subject, "failed", text, "give all gateways the same secret")
        text = f"responded in {format_elapsed(started_at)}"
        if status.runs_same_file and status.members.get(name) == "up":
            return Finding("peer", subject, "ok", f"{text}; the running gateway is connected to it")
        if greeting.requires_secret and not has_secret:
            fix = "set cluster.secret_file, unless the gateway has HELIOGRAPH_CLUSTER_SECRET"
            return unchecked("peer", subject, f"{text}, and requires a secret", fix)
        if has_secret or cluster.bind_names:
            text = f"{text}, but only a running gateway can authenticate with it"
            return unchecked("peer", subject, text, "start the gateway with a `health` address")
        return Finding("peer", subject, "ok", text)

    seeds = {name: address for name, address in cluster.seeds.items() if name != cluster.name}
    checks = [check_peer(name, address) for name, address in seeds.items()]
    return findings + await asyncio.gather(*checks)


def _check_certificate(
    cluster: Cluster, paths: Mapping[str, str]
) -> tuple[Finding, ssl.SSLContext | None]:
    """Check the gateway's certificate, and return a client SSL context unless the check failed."""
    path = paths["certificate"]
    tls = Tls(path, paths["ca_file"], paths.get("key"))
    try:
        context = tls.client_context()
        expires_at, names, verify_error = inspect_certificate(context, tls.server_context())
    except OSError as error:
        subject = path if error.filename is None else str(error.filename)
        fix = "correct the section cluster.tls, or the file"
        return Finding("certificate", subject, "failed", one_line(error), fix), None
    if expires_at <= time.time():
        text = "has expired, or is not valid yet"
        fix = "check its dates, those of its CA, and this machine's clock"
        return Finding("certificate", path, "failed", text, fix), None
    if math.isinf(expires_at):  # the peers may trust a CA that this gateway doesn't
        text = f"cannot be verified with cluster.tls.ca_file: {verify_error or 'no handshake'}"
        return unchecked("certificate", path, text, "check that the peers accept it"), context
    if cluster.bind_names and cluster.name not in names:
        text = f"is for {' and '.join(sorted(names))}, not for {cluster.name}"
        fix = "issue one for cluster.name, which `bind_names` requires"
        return Finding("certificate", path, "failed", text, fix), None
    return Finding("certificate", path, "ok", "is valid"), context


class _Greeting(NamedTuple):
    """What a peer's first message reveals."""

    name: str
    requires_secret: bool


async def _read_greeting(address: str, context: ssl.SSLContext | None) -> _Greeting:
    """Try each IP address of a host in turn, as the gateway does."""
    *first_addresses, last_address = await resolve(address)
    for candidate in first_addresses:
        with suppress(OSError):
            return await _query(candidate, context)
    return await _query(last_address, context)


async def _query(address: ListenAddr, context: ssl.SSLContext | None) -> _Greeting:
    with suppress(AuthenticationError):  # the peer sent no challenge
        name = await query_node_name(address, context, has_secret=True)
        return _Greeting(name, requires_secret=True)
    return _Greeting(await query_node_name(address, context), requires_secret=False)


def _diagnose_peer(error: OSError, timeout_s: float) -> tuple[str, str]:
    """Return the text and the fix for a connection to a peer that failed."""
    if isinstance(error, TimeoutError):
        # A peer with TLS waits for the handshake, and sends nothing to a client without it.
        fix = "check what listens there, any firewall in between, and that both or neither use TLS"
        return f"no response within {timeout_s:g} s", fix
    if isinstance(error, ssl.SSLError):
        fix = "check cluster.tls and the certificates on both gateways"
    elif isinstance(error, ConnectionRefusedError):
        fix = "start it, or correct its address in cluster.seeds"
    else:
        fix = "check its address in cluster.seeds, and its log"
    return reason_of(error), fix
