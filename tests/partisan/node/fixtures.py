# SPDX-License-Identifier: Apache-2.0
"""The fixtures of the node and discovery tests.

Tests run on virtual time with `run`, unless they involve threads or processes, or depend on the
kernel or the event loop's transports. Those use `run_on_sockets`, where nothing may have to succeed
within a short timeout.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from datetime import datetime
from functools import cache, partial
from pathlib import Path
from typing import Any

import anyio
import pytest
import trio

from heliograph import default
from heliograph.catalog import Catalog, load
from heliograph.partisan import Tls
from heliograph.testing._strict_checks import Findings, RunObserver
from tests.partisan.node.support import IssueCertificate, Main, Run
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import run_in_virtual_time

# Most defects show on any event loop, so only asyncio is in the quick tier.
_TRIO = pytest.param("trio", marks=pytest.mark.slow)
_UVLOOP = pytest.param("uvloop", marks=pytest.mark.slow)

_VIRTUAL_TEST_TIMEOUT_S = 600.0
_REAL_TEST_TIMEOUT_S = min(4 * WAIT_TIMEOUT_S, 240.0)


def run_in_real_time(loop: str, main: Main) -> Any:
    """Run a coroutine function on `asyncio`, `uvloop` or `trio`, and return its result."""

    async def main_with_timeout() -> Any:
        with anyio.fail_after(_REAL_TEST_TIMEOUT_S):
            return await main()

    # Start each loop as applications do, without anyio.
    if loop == "trio":
        return trio.run(main_with_timeout)
    if loop == "uvloop":
        return pytest.importorskip("uvloop").run(main_with_timeout())
    return asyncio.run(main_with_timeout())


@pytest.fixture(params=["asyncio", _TRIO])
def run(request: pytest.FixtureRequest) -> Run:
    """Run a coroutine function on virtual time, on asyncio and Trio."""
    return partial(run_in_virtual_time, backend=request.param, timeout=_VIRTUAL_TEST_TIMEOUT_S)


@pytest.fixture
def run_asyncio() -> Run:
    """Run a coroutine function on virtual time, on asyncio only."""
    return partial(run_in_virtual_time, timeout=_VIRTUAL_TEST_TIMEOUT_S)


@pytest.fixture(params=["asyncio", _UVLOOP, _TRIO])
def run_on_sockets(request: pytest.FixtureRequest) -> Run:
    """Run a coroutine function on real time and real sockets, on asyncio, uvloop and Trio."""
    return partial(run_in_real_time, request.param)


@pytest.fixture(params=["asyncio", _UVLOOP])
def run_on_asyncio_sockets(request: pytest.FixtureRequest) -> Run:
    """Like `run_on_sockets`, for tests that are specific to asyncio's transports or tasks."""
    return partial(run_in_real_time, request.param)


@pytest.fixture
def issue_certificate(tmp_path: Path) -> IssueCertificate:
    """Issue a certificate for a node name, and return the node's TLS settings.

    Certificates with the same `authority` label are signed by the same CA. Issuing another one for
    the same name overwrites the file, as a renewal does.
    """
    trustme = pytest.importorskip("trustme")
    authorities: dict[str, Any] = {}

    def issue(
        name: str, *, authority: str = "ours", bind: bool = False, **validity: datetime
    ) -> Tls:
        if authority not in authorities:
            authorities[authority] = trustme.CA()
        certificate_file = tmp_path / f"{name}.pem"
        authority_file = tmp_path / f"{authority}.ca"
        certificate = authorities[authority].issue_cert(name, "127.0.0.1", **validity)
        certificate.private_key_and_cert_chain_pem.write_to_path(certificate_file)
        authorities[authority].cert_pem.write_to_path(authority_file)
        return Tls(certificate_file, authority_file, bind_names=bind)

    return issue


@pytest.fixture(autouse=True)
def unresolvable_invalid_names(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fail lookups of `*.invalid` without asking the system, which would query a name server.

    Nodes resolve names with `socket.getaddrinfo` on every event loop, including uvloop.
    """
    system_getaddrinfo = socket.getaddrinfo

    def getaddrinfo(host: Any, *arguments: Any, **options: Any) -> Any:
        if isinstance(host, str) and host.endswith(".invalid"):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return system_getaddrinfo(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


@cache
def _load_catalog() -> Catalog:
    """Load the catalog only once, because that takes longer than most tests."""
    return load("partisan")


@pytest.fixture
def without_catalog_observer() -> None:
    """Disable `catalog_observer`, for a test that needs events to have no handlers."""


@pytest.fixture(autouse=True)
def catalog_observer(request: pytest.FixtureRequest) -> Iterator[RunObserver]:
    """Fail the test if a `partisan` event doesn't match its declaration in the catalog."""
    observer = RunObserver(_load_catalog(), strict=True, root=Path.cwd())
    observer.current = Findings()
    if "without_catalog_observer" in request.fixturenames:
        yield observer
        return
    with default().observe(observer.observe):
        yield observer
    violations = observer.current.take([lambda name: not name.startswith("partisan.")])
    assert violations.report() == ""
