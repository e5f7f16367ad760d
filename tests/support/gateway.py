# SPDX-License-Identifier: Apache-2.0
"""A gateway in the test's own process, asked by HTTP; the devices it polls are virtual ones."""

from __future__ import annotations

import asyncio
import json
import urllib.request
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from heliograph.apps.gateway import Gateway, load
from tests.support.timeouts import WAIT_TIMEOUT_S


class RunningGateway:
    """What a user sees of a gateway."""

    def __init__(self, gateway: Gateway) -> None:
        self.gateway = gateway

    async def ask(self, path: str) -> str:
        url = f"http://127.0.0.1:{self.gateway.health_port}{path}"

        def get() -> str:
            with urllib.request.urlopen(url, timeout=WAIT_TIMEOUT_S) as answer:
                return answer.read().decode()

        return await asyncio.to_thread(get)

    async def state(self) -> dict[str, Any]:
        return json.loads(await self.ask("/health"))

    async def series(self, name: str) -> dict[str, float]:
        """Mapping, or device if there is none -> the value of a metric in Prometheus' text."""
        found = {}
        for line in (await self.ask("/metrics")).splitlines():
            if line.startswith(f"{name}{{"):
                labels = dict(part.split("=", 1) for part in line[len(name) + 1 : -1].split(","))
                key = labels.get("gateway_device_mapping") or labels["gateway_device_name"]
                found[key.partition("}")[0].strip('"')] = float(line.rpartition(" ")[2])
        return found

    async def shows(self, name: str, wanted: Callable[[dict[str, float]], bool]) -> None:
        """Wait until a metric is as wanted."""
        last: dict[str, float] = {}
        try:
            async with asyncio.timeout(WAIT_TIMEOUT_S):
                while not wanted(last := await self.series(name)):  # noqa: ASYNC110 - asked by HTTP
                    await asyncio.sleep(0.05)
        except TimeoutError:
            raise AssertionError(f"{name} stayed {last}") from None


@asynccontextmanager
async def run_gateway(
    folder: Path, document: dict[str, Any], prepare: Callable[[Gateway], object] = bool
) -> AsyncIterator[RunningGateway]:
    """Run a gateway of this file, which stays in the folder; `prepare` gets it before it runs."""
    file = folder / "gateway.yaml"
    given = {"health": "127.0.0.1:0", "prometheus": True, "stop_within": 5, **document}
    file.write_text(json.dumps(given), encoding="utf-8")
    gateway = Gateway(load(file))
    prepare(gateway)
    task = asyncio.create_task(gateway.run())
    try:
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while gateway.health_port is None and not task.done():  # noqa: ASYNC110 - as users see it
                await asyncio.sleep(0.01)
        yield RunningGateway(gateway)
    finally:
        gateway.stop()
        await task
