# SPDX-License-Identifier: Apache-2.0
"""Run the BEAM exporter: one task per configured node, a health server and config reloads."""

from __future__ import annotations

import asyncio
import logging
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Any, Final

from heliograph._util.hosts import format_address, split_address
from heliograph.apps._beam.config import ExportConfig, find_errors, load
from heliograph.apps._http.health import HealthServer
from heliograph.catalog.errors import ConfigError
lazy from heliograph.apps._beam.observed_node import ObservedNode

_log: Final = logging.getLogger("heliograph.beam")


class Exporter:
    """Exports the events of several nodes, each under its own service name.

    Args:
        config: The nodes and the export settings.
        endpoint: A collector URL that overrides the configuration's, even after `reload`.
    """

    def __init__(self, config: ExportConfig, *, endpoint: str | None = None) -> None:
        self._endpoint = endpoint
        self._config = self._with_overrides(config)
        self._nodes: dict[str, tuple[ObservedNode, asyncio.Task[None]]] = {}
        # The tasks of nodes that a reload has removed, until they have flushed their telemetry.
        self._stopping_tasks: set[asyncio.Task[None]] = set()
        self._stopped = asyncio.Event()
        self._changed = asyncio.Event()

    def stop(self) -> None:
        """Make `run` shut down and return."""
        self._stopped.set()
        self._changed.set()

    def reload(self) -> None:
        """Reload the configuration file. If it is invalid, log the error and change nothing."""
        self._changed.set()

    def state(self) -> dict[str, Any]:
        """Return the body of the `/health` response."""
        nodes = {name: node.state() for name, (node, _) in self._nodes.items()}
        return {"ready": bool(nodes), "nodes": nodes}

    async def run(self) -> None:
        """Observe the nodes until `stop` is called or the task is canceled, then flush them.

        Raises:
            OSError: The health server cannot listen.
        """
        async with AsyncExitStack() as stack:
            if self._config.health is not None:
                health = HealthServer(self._config.health, self.state)
                await stack.enter_async_context(health)
                host, port = split_address(health.listens)
                address = format_address(host, health.port or port)
                _log.info("Health server listening on http://%s", address)
            stack.push_async_callback(self._stop_nodes)
            self.observe(self._config)
            while not self._stopped.is_set():
                await self._changed.wait()
                self._changed.clear()
                if not self._stopped.is_set():
                    self._reload_config()

    async def _stop_nodes(self) -> None:
        """Stop observing, and wait until every node has flushed its telemetry."""
        tasks = [task for _, task in self._nodes.values()]
        for task in tasks:
            task.cancel()
        results = await asyncio.gather(*tasks, *self._stopping_tasks, return_exceptions=True)
        for result in results:
            if isinstance(result, Exception):
                raise result

    def _reload_config(self) -> None:
        if self._config.path is None:
            return
        try:
            config = self._with_overrides(load(self._config.path))
        except ConfigError as error:
            errors = [str(error)]
        else:
            errors = find_errors(config)
        if errors:
            text = "\n".join(errors)
            _log.error("Cannot reload the configuration; keeping the previous one: %s", text)
            return
        if config.health != self._config.health:
            _log.warning("The change to `health` takes effect when the exporter is restarted")
        self.observe(replace(config, health=self._config.health, otlp=self._config.otlp))

    def _with_overrides(self, config: ExportConfig) -> ExportConfig:
        return config if self._endpoint is None else replace(config, endpoint=self._endpoint)

    def observe(self, config: ExportConfig) -> None:
        """Apply a configuration while running: start, restart and stop nodes as needed."""
        old = self._config
        same_export = (
            config.endpoint == old.endpoint
            and config.disk_buffer == old.disk_buffer
            and config.otlp == old.otlp
        )
        self._config = config
        for name, (node, task) in [*self._nodes.items()]:
            if not same_export or config.nodes.get(name) != node.config:
                task.cancel()
                self._stopping_tasks.add(task)
                task.add_done_callback(self._stopping_tasks.discard)
                del self._nodes[name]
        for name, node_config in config.nodes.items():
            if name not in self._nodes:
                directory = None if config.disk_buffer is None else config.disk_buffer / name
                node = ObservedNode(node_config, config.endpoint, config.otlp, directory)
                task = asyncio.create_task(self._run_node(node), name=name)
                self._nodes[name] = node, task

    async def _run_node(self, node: ObservedNode) -> None:
        predecessors = [
            task for task in self._stopping_tasks if task.get_name() == node.config.name
        ]
        if predecessors and self._config.disk_buffer is not None:
            await asyncio.wait(predecessors)  # they still use the node's directory
        await node.run()
