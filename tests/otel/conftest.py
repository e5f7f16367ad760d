# SPDX-License-Identifier: Apache-2.0
"""Every way of making spans passes the same tests."""

from __future__ import annotations

import contextvars
import shutil
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from opentelemetry import context

from heliograph import Telemetry, otel
from heliograph.catalog import Catalog, load_text
from tests.support.bakery import Choices, Kitchen, open_kitchen
from tests.support.collectors import FakeCollector
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S

Opener = Callable[..., Kitchen]


@pytest.fixture(params=["own", "given"])
def path(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def opener(path: str) -> Iterator[Opener]:
    """Opens a kitchen with choices, and closes it."""
    before = context.get_current()
    opened: list[Kitchen] = []

    def make(choices: Choices | None = None) -> Kitchen:
        opened.append(open_kitchen(path, choices))
        return opened[-1]

    yield make
    for kitchen in opened:
        kitchen.spans.detach()
        kitchen.logs.detach()
        assert kitchen.telemetry.list_handlers() == []
    context.attach(before)


@pytest.fixture
def kitchen(opener: Opener) -> Kitchen:
    return opener()


@pytest.fixture
def export(telemetry: Telemetry) -> Iterator[Callable[..., FakeCollector]]:
    """Exports what a function executes, by a catalog's text, and returns the far side."""
    far = FakeCollector()

    def run(text: str, function: Callable[[], object], **options: Any) -> FakeCollector:
        catalog = Catalog([load_text(text)])
        with otel.configure(far.http, catalogs=catalog, telemetry=telemetry, **options) as bridge:
            contextvars.copy_context().run(function)
            assert bridge.flush(WAIT_TIMEOUT_S)
        return far

    yield run
    far.close()


@pytest.fixture
def redis(tmp_path: Path) -> Iterator[str]:
    """The address of a redis-server."""
    program = shutil.which("redis-server")
    if program is None:
        pytest.skip("needs redis-server, from Debian's package redis-server")
    port = free_port()
    command = [program, "--port", str(port), "--bind", "127.0.0.1", "--save", ""]
    server = subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.DEVNULL)
    try:
        pause = threading.Event()
        with socket.socket() as sock:
            while sock.connect_ex(("127.0.0.1", port)):
                assert server.poll() is None, "it ended"
                pause.wait(0.01)
        yield f"redis://127.0.0.1:{port}"
    finally:
        server.terminate()
        server.wait(WAIT_TIMEOUT_S)
