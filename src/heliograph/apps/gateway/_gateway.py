# SPDX-License-Identifier: Apache-2.0
"""The running gateway: wires its components together, and handles reload and graceful shutdown."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Iterable
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from itertools import count
from typing import Any, Final, Literal

from heliograph._util.public_classes import set_module
from heliograph.apps._beam import Exporter
from heliograph.apps._http.health import HealthServer
from heliograph.apps.gateway import _events as events
from heliograph.apps.gateway._alarm_file import AlarmFile
from heliograph.apps.gateway._alarms import AlarmWatch
from heliograph.apps.gateway._cluster.fingerprints import describe_loaded
from heliograph.apps.gateway._cluster.fleet import Fleet
from heliograph.apps.gateway._command_socket import AlreadyRunningError, CommandSocket, command_path
from heliograph.apps.gateway._component_health import ComponentHealth
from heliograph.apps.gateway._config.file_reader import load
from heliograph.apps.gateway._config.gateway_config import GatewayConfig, PageSettings
from heliograph.apps.gateway._config_warnings import warnings
from heliograph.apps.gateway._devices.connections import devices_to_restart
from heliograph.apps.gateway._devices.polls import Polls, Status
from heliograph.apps.gateway._exception_codes import (
    GATEWAY_PATH_UNAVAILABLE,
    ILLEGAL_VALUE,
    RefusedError,
)
from heliograph.apps.gateway._export_settings import (
    DiskBufferStatus,
    beam_export_config,
    export,
    instance,
    is_exported,
    service,
    settings,
)
from heliograph.apps.gateway._fault_isolation import FaultIsolator
from heliograph.apps.gateway._page.export_status import ExportStatusReporter
from heliograph.apps.gateway._page.page_state import PageState
from heliograph.apps.gateway._prometheus_metrics import PrometheusMetrics
from heliograph.apps.gateway._serving.served_devices import ServedDevices
from heliograph.apps.gateway._state_files import state_file_path
from heliograph.apps.gateway._writes.set_points import SetPoints
from heliograph.catalog import ConfigError
from heliograph.poller import Poller
from heliograph.process import add_process_measurements
lazy from heliograph.apps.gateway._mqtt.publisher import Publisher
lazy from heliograph.apps.gateway._page.gateway_page import GatewayPage
lazy from heliograph.catalog import Attachment
lazy from heliograph.otel import Bridge, FlushResult

Move = Literal["start", "share", "reload", "stop"]

_SAMPLE_INTERVAL_S: Final = 5.0
"""How often the process and cluster node metrics are sampled."""
_TICK_INTERVAL_S: Final = 1.0
"""How often the components are checked, and failed ones retried."""
_SYNC_TICKS: Final = 5
"""The number of ticks between exchanges of raised alarms and clocks with the other gateways."""
_RECLAIM_TICKS: Final = 60
"""The number of ticks between announcements of local devices that a peer has announced too. A peer
that stops during a partition causes no change of membership. Both sides take turns for as long as
the partition lasts, so the interval is long."""
_LEASE_SHARE: Final = 0.4
"""The share of `shutdown_timeout` for writing the safe values. With the defaults, it outlasts one
timeout, for which a lost frame or a dead neighbor blocks the line."""
_PEER_CHECK_INTERVAL_S: Final = 0.05
"""How often a stopping gateway checks whether its peers are stopping too."""
_MAX_PEER_WAIT_S: Final = 1.0
"""How long it waits for that before it leaves its leases to them."""

_log: Final = logging.getLogger("heliograph.gateway")


def _log_warnings(config: GatewayConfig) -> None:
    for warning in warnings(config):
        _log.warning("%s", warning)


@set_module("heliograph.apps.gateway")
class Gateway:
    """Polls its share of the devices until it is stopped.

    Args:
        config: The contents of the gateway file.

    Attributes:
        config: The most recent configuration that loaded without errors.
        name: The gateway's name.
        exported: The result of the final flush, or None before shutdown or without an export.
    """

    config: GatewayConfig
    name: str

    def __init__(self, config: GatewayConfig) -> None:
        self.config = config
        self._startup_config = config
        self.name = config.name
        self.exported: FlushResult | None = None
        self._fleet = Fleet(config)
        self._components = ComponentHealth(self.name)
        self._fault_isolator = FaultIsolator()
        self._alarm_file = None if config.alarm_file is None else AlarmFile(config.alarm_file)
        self._alarm_watch = AlarmWatch(
            self.name,
            lambda: self.config,
            self._fleet.broadcast,
            () if self._alarm_file is None else self._alarm_file.load(),
            lambda alarms: None if self._alarm_file is None else self._alarm_file.save_soon(alarms),
        )
        self._polls = Polls(self.name, self._alarm_watch)
        self._set_points = SetPoints(
            self.name,
            lambda: self.config,
            self._polls.device,
            state_file_path(config.path.parent, f"{config.path.stem}.writes"),
            self._fleet.share,
        )
        self._commands = CommandSocket(command_path(config.path), self._handle_command)
        self._served = ServedDevices(
            self._polls.device, self._polls.groups, self._polls.supplied_names, self._set_points
        )
        self._health: HealthServer | None = None
        self._bridge: Bridge | None = None
        self._disk_buffer = DiskBufferStatus(
            lambda: None if self._bridge is None else self._bridge.store
        )
        self._page_state = PageState(
            lambda: self.config,
            self._fleet,
            self._polls,
            self._alarm_watch,
            self._components,
            ExportStatusReporter(
                config, self.exports, self._disk_buffer.state, lambda: self._publisher
            ),
            self._set_points,
        )
        self._page: GatewayPage | None = None
        self._nodes = Exporter(beam_export_config(config))
        self._publisher: Publisher | None = None
        self._handlers: Attachment | None = None
        self._stop = asyncio.Event()
        self._reload_requested = False
        self._reload_errors: list[str] = []
        self._move_reason: Move = "start"
        self._started_at_ns = time.monotonic_ns()
        self._stopping_since: float | None = None
        self._ready = False

    def stop(self) -> None:
        """Request a graceful shutdown. Safe to call from an event loop signal handler."""
        self._stop.set()

    def reload(self) -> None:
        """Request a reload of the gateway file. Safe to call from an event loop signal handler."""
        self._reload_requested = True
        self._fleet.request_rebalance()

    @property
    def health_port(self) -> int | None:
        """The port of the health endpoint, or None if it is not listening."""
        return None if self._health is None else self._health.port

    @property
    def page_port(self) -> int | None:
        """The port of the web page, or None if it is not listening."""
        return None if self._page is None else self._page.port

    @property
    def listen_addrs(self) -> tuple[str, ...]:
        """The addresses that listen for other gateways. Empty without a cluster."""
        return () if self._fleet.node is None else self._fleet.node.listen_addrs

    # -- Running ----------------------------------------------------------------------------------

    async def run(self) -> None:
        """Run until `stop` is called or the task is canceled, and then shut down gracefully.

        Raises:
            ConfigError: The handlers file or the export settings are invalid.
            PartisanError: The gateway can't listen for other gateways.
            OSError: The file has leases, and another gateway is running with it.
        """
        rules = [rule for device in self.config.devices.values() for rule in device.writes.values()]
        # This comes first, because even shutting down would overwrite the other gateway's state.
        if any(rule.lease is not None for rule in rules) and self._commands.is_in_use():
            raise AlreadyRunningError(
                f"another gateway is running with {self.config.path}, and this one would end its "
                "leases; stop it first, or give each gateway of a cluster its own directory"
            )
        stack = AsyncExitStack()
        try:
            await self._start(stack)
            await self._run()
        finally:
            deadline = (self._stopping_since or time.monotonic()) + self.config.shutdown_timeout
            try:
                async with asyncio.timeout(self.config.shutdown_timeout / 2):
                    await self._shut_down()
                    await stack.aclose()
            except TimeoutError:
                _log.error(
                    "connections to devices and gateways did not close in time; closing them now"
                )
            if self._handlers is not None:
                self._handlers.close()
            if self._bridge is not None:
                # Blocking the event loop is harmless now, because nothing else is running.
                self.exported = self._bridge.shutdown(timeout=max(0.1, deadline - time.monotonic()))

    async def _start(self, stack: AsyncExitStack) -> None:
        config = self.config
        _log_warnings(config)
        if is_exported(config):
            self._bridge = export(config)
        self._attach_handlers(config)
        if config.health is not None:
            scrape = None
            if config.prometheus:
                scraping = PrometheusMetrics(
                    service(config.otlp), instance(config), tags=config.tags
                )
                stack.callback(scraping.close)
                scrape = scraping.text
            self._health = HealthServer(config.health, self.state, scrape)
            stack.push_async_callback(self._health.close)
            await self._health.listen()  # a failure is retried on every tick
        poller = Poller(period=_SAMPLE_INTERVAL_S)
        add_process_measurements(poller)
        await self._fleet.join(stack, self._alarm_watch, self._set_points)
        if self._fleet.node is not None:
            self._fleet.node.poll_with(poller)
        self._page_state.start()
        stack.callback(self._page_state.stop)
        await stack.enter_async_context(self._polls)
        await stack.enter_async_context(poller)
        stack.push_async_callback(self._set_points.close)
        stack.push_async_callback(self._served.close)
        stack.push_async_callback(self._commands.close)
        await self._served.configure(config.devices)
        if config.mqtt is not None:
            self._publisher = Publisher(
                config.mqtt,
                lambda: self.config,
                self._set_points,
                self._polls.mappings,
                self._polls.republish,
                self._fleet.poller_of,
            )
            self._polls.subscribers.add("mqtt", self._publisher.take)
        stack.push_async_callback(self._configure_page, None)
        await self._configure_page(config.page)
        events.STARTED.execute(
            {"devices_configured": len(config.devices)},
            {"gateway": self.name, "listens": list(self.listen_addrs)},
        )
        events.STATE_FILE.execute({"refused_now": 0}, {})
        self._alarm_watch.reloaded()  # devices or limits may have been removed since the last run

    async def _configure_page(self, page: PageSettings | None) -> None:
        """Start or reconfigure the web page, or stop it if `page` is None."""
        if self._page is None:
            if page is None:
                return
            self._page = GatewayPage(self._page_state)
        await self._page.configure(page)

    async def _run(self) -> None:
        assigning = asyncio.create_task(self._assign_devices())
        tasks = [
            assigning,
            asyncio.create_task(self._supervise()),
            asyncio.create_task(self._set_points.run()),
            asyncio.create_task(self._nodes.run()),
        ]
        if self._alarm_file is not None:
            tasks.append(asyncio.create_task(self._alarm_file.run()))
        if self._publisher is not None:
            tasks.append(asyncio.create_task(self._publisher.run()))
        if self._fleet.peers is not None:
            tasks.append(asyncio.create_task(self._fleet.peers.run()))
        stopped = asyncio.create_task(self._stop.wait())
        try:
            done, _ = await asyncio.wait([*tasks, stopped], return_when=asyncio.FIRST_COMPLETED)
            for task in done - {stopped}:
                task.result()  # these tasks only finish by raising
        finally:
            self._stopping_since = time.monotonic()
            assigning.cancel()
            try:
                with suppress(TimeoutError):
                    async with asyncio.timeout(_LEASE_SHARE * self.config.shutdown_timeout):
                        await self._suspend_leases()
            finally:
                for task in (*tasks, stopped):
                    task.cancel()
                await asyncio.gather(*tasks, stopped, return_exceptions=True)

    async def _suspend_leases(self) -> None:
        """Write the safe values of the leases that no other gateway will be left to end."""
        self._set_points.reject_writes()
        deadline = time.monotonic()
        if (peers := self._fleet.peers) is not None:
            peers.announce_stop()
            deadline += min(_MAX_PEER_WAIT_S, self.config.shutdown_timeout / 10)
        if not self._ready:
            return  # a peer that has yet to respond may be polling the devices
        leased = {point.device for point in self._set_points if point.may_hold_leased_value}
        async with asyncio.TaskGroup() as tasks:
            while True:
                unattended = self._fleet.find_unattended(leased)
                leased -= unattended
                self._take_devices(self._fleet.claim(unattended))  # from a peer that has just left
                tasks.create_task(self._set_points.suspend_leases(unattended))
                if not leased or time.monotonic() >= deadline:
                    break
                await asyncio.sleep(_PEER_CHECK_INTERVAL_S)

    async def _shut_down(self) -> None:
        if self._alarm_file is not None:
            self._alarm_file.write()
        for point in self._set_points:
            has_other_poller = self._fleet.poller_of(point.device) not in {None, self.name}
            if point.may_hold_leased_value and not has_other_poller:
                text = "stopping during a lease: %s of %s may hold %s until a gateway writes %s"
                value = point.value if point.failed is None else point.failed
                _log.warning(text, point.mapping, point.device, value, point.safe)
        await self._release_devices(self._fleet.drop(self.config.devices), "stop")
        events.STOPPED.execute(
            {"uptime": time.monotonic_ns() - self._started_at_ns}, {"gateway": self.name}
        )

    async def _supervise(self) -> None:
        """Report failing components, retry them, and run the periodic checks."""
        peers = self._fleet.peers
        health = self._health
        for ticks in count():
            mistakes = {key: ValueError(text) for key, text in self.config.mistakes.items()}
            self._components.update("config", mistakes)
            if health is not None:
                failure = await health.listen()
                self._components.update(
                    "health", {} if failure is None else {health.listens: failure}
                )
            with self._fault_isolator.isolate(self.name, "updating the page"):
                self._page_state.poll_state()
            if self._page is not None:
                self._components.update("page", await self._page.listen())
            failures = self._fleet.save_errors()
            if self._alarm_file is not None and self._alarm_file.failure is not None:
                failures[str(self._alarm_file.path)] = self._alarm_file.failure
            self._components.update("state", failures)
            self._components.update("store", self._disk_buffer.problems())
            if self._publisher is not None:
                self._components.update("mqtt", self._publisher.failures())
            unserved = await self._served.listen()
            devices = self.config.devices.values()
            writes = any(device.writes or device.disabled_rules for device in devices)
            if writes and (failure := await self._commands.listen()) is not None:
                unserved[str(self._commands.path)] = failure
            self._components.update("serve", unserved)
            if peers is not None:
                self._components.update("peer", peers.seed_errors)
                self._fleet.report()
                if ticks % _SYNC_TICKS == 0:
                    peers.send_clock()
                    peers.query_alarms(self._alarm_watch.remote_alarms())
                    peers.remind(self._alarm_watch.local_alarms())
                if self._publisher is not None and ticks % _RECLAIM_TICKS == 0:
                    self._publisher.reclaim(self._publisher.claimed_by_peers())
            self._alarm_watch.tick()
            self._polls.tick()
            self._components.update("line", self._polls.slow_lines())
            await asyncio.sleep(_TICK_INTERVAL_S)

    # -- Devices ----------------------------------------------------------------------------------

    async def _assign_devices(self) -> None:
        """Release and take over devices as gateways join or leave and the configuration changes."""
        await self._fleet.wait_for_peers()
        self._fleet.request_rebalance()
        while True:
            if await self._fleet.changed():
                if self._reload_requested:
                    self._reload_requested = False
                    await self._reload_config()
                await self._release_devices(self._fleet.rebalance(), self._move_reason)
                if self._publisher is not None and self._fleet.peers is not None:
                    self._publisher.reclaim(self._fleet.mine)
                if self._fleet.settled:
                    self._report_assignment()
                else:
                    self._fleet.announce_devices()  # peers are waiting for the released devices
            taken = self._fleet.take()
            self._take_devices(taken)
            if taken:
                self._report_assignment()

    def _take_devices(self, names: Iterable[str]) -> None:
        for name in sorted(names):
            self._polls.add_device(self.config.devices[name])
            self._alarm_watch.take_device(self.config.devices[name])
            if self._publisher is not None:
                self._publisher.take_device(name)
            events.DEVICE_TAKEN.execute(
                {}, {"gateway": self.name, "device": name, "move": self._move_reason}
            )

    def _report_assignment(self) -> None:
        self._move_reason = "share"
        self._ready = True
        self._fleet.announce_devices()
        events.SHARE.execute(
            {
                "devices_polled": len(self._fleet.mine),
                "gateways_living": len(self._fleet.living),
            },
            {"gateway": self.name},
        )

    async def _release_devices(self, names: Iterable[str], move: Move) -> None:
        """Release devices concurrently, so that a connection that hangs delays no other."""

        async def release(name: str) -> None:
            with self._fault_isolator.isolate(name, "closing the connection"):
                await self._polls.release(name)
            with self._fault_isolator.isolate(name, "cleanup"):
                self._alarm_watch.release_device(name)
                if self._publisher is not None:
                    self._publisher.release_device(name)
            events.DEVICE_GIVEN_UP.execute({}, {"gateway": self.name, "device": name, "move": move})

        await asyncio.gather(*map(release, sorted(names)))

    async def _handle_command(self, command: Any) -> dict[str, Any]:
        """Execute a command from the local socket, raising ValueError if it is rejected."""
        try:
            device, writer, reason = (str(command[key]) for key in ("device", "writer", "reason"))
            values = {str(name): value for name, value in command["values"].items()}
            texts = {str(name): str(text) for name, text in command.get("texts", {}).items()}
        except TypeError, KeyError, AttributeError:
            text = "invalid write command; use `heliograph gateway write`"
            self._set_points.report_rejection(
                "unknown",
                "unknown",
                command,
                "a user of this machine",
                RefusedError(ILLEGAL_VALUE, text),
            )
            raise ValueError(text) from None
        if device not in self.config.devices:
            text = f"unknown device {device!r}; expected one of {', '.join(self.config.devices)}"
        elif (poller := self._fleet.poller_of(device)) != self.name:
            text = f"{device} is polled by {poller or 'no gateway yet'}; write there"
        else:
            try:
                previous = await self._set_points.write(device, values, writer, reason, texts)
            except RefusedError as error:
                raise ValueError(str(error)) from None
            return {"before": {name: _describe(value) for name, value in previous.items()}}
        for mapping, value in values.items():
            self._set_points.report_rejection(
                device, mapping, value, writer, RefusedError(GATEWAY_PATH_UNAVAILABLE, text)
            )
        raise ValueError(text)

    # -- Reloading --------------------------------------------------------------------------------

    async def _reload_config(self) -> None:
        try:
            # This blocks the loop on purpose: the files are small, and no state may change midway.
            loaded = load(self.config.path)
            if mistakes := self.config.new_mistakes(loaded):
                self._reject_reload(mistakes)
                return
            if is_exported(loaded):
                settings(loaded, strict=False)  # rejects what the next start would reject
            self._attach_handlers(loaded)
        except ConfigError as error:
            self._reject_reload([str(problem) for problem in error.faults])
            return
        except Exception as error:  # noqa: BLE001 - a reload must never stop the gateway
            self._fault_isolator.log(self.name, "reloading the file", error)
            self._reject_reload([f"{type(error).__name__}: {error}"])
            return
        self._reload_errors = []
        events.STATE_FILE.execute({"refused_now": 0}, {})
        _log_warnings(loaded)
        await self._set_points.end_orphaned_leases(loaded)
        before = self.config
        self.config = loaded
        self._fleet.reloaded(loaded)
        if keys := self._startup_config.unapplied(loaded):
            _log.warning("restart the gateway to apply the changes to %s", ", ".join(keys))
        if new_tags := set(loaded.tags) - set(self._startup_config.tags):
            _log.warning("restart the gateway to export these new tags: %s", ", ".join(new_tags))
        self._move_reason = "reload"
        changed = devices_to_restart(before.devices, loaded.devices)
        await self._release_devices(self._fleet.drop(changed), "reload")
        await self._served.configure(loaded.devices)
        await self._configure_page(loaded.page)
        self._alarm_watch.reloaded()
        self._nodes.observe(beam_export_config(loaded))
        if self._publisher is not None:
            self._publisher.reloaded()
        events.RELOADED.execute({"devices_configured": len(loaded.devices)}, {"gateway": self.name})
        if self._fleet.peers is not None:
            self._fleet.peers.announce()

    def _reject_reload(self, errors: list[str]) -> None:
        self._reload_errors = errors
        events.RELOAD_REFUSED.execute({}, {"gateway": self.name, "faults": errors})
        events.STATE_FILE.execute({"refused_now": 1}, {})

    def _attach_handlers(self, config: GatewayConfig) -> None:
        """Replace the attached handlers with those of `config`, restoring them if that fails."""
        before = self._handlers
        self._handlers = None
        if before is not None:
            before.close()  # the new handlers may reuse the same IDs
        try:
            self._handlers = _attach_configured_handlers(config)
        except ConfigError:
            if before is not None:
                self._handlers = _attach_configured_handlers(self.config)
            raise

    # -- Health -----------------------------------------------------------------------------------

    def state(self) -> dict[str, Any]:
        """Return the gateway's status as JSON-compatible data. This is the body of `/readyz`."""
        devices: dict[str, Any] = {
            name: {"gateway": self._fleet.poller_of(name)} for name in self.config.devices
        }
        for name, status in self._polls.statuses().items():
            devices[name] = {
                "gateway": self.name,
                "state": status.state,
                "since": status.since,
                **({"failure": status.failure} if status.failure else {}),
                **({"missing": _describe_missing(status)} if status.missing else {}),
                **({"doubts": status.doubts} if status.doubts else {}),
                **({"doubts_since": status.doubts_since} if status.doubts else {}),
            }
        for name, device in self.config.devices.items():
            if device.serve:
                devices[name]["clients"] = self._served.state(device)
        startup = self._startup_config  # a reload doesn't change these two listen addresses
        loaded = replace(self.config, cluster=startup.cluster, health=startup.health)
        return {
            "ready": self._ready,
            "gateway": self.name,
            "gateways": sorted(self._fleet.living),
            "members": self._fleet.members,
            "devices": devices,
            **({"nodes": self._nodes.state()["nodes"]} if self.config.beam else {}),
            "differences": self._fleet.differences,
            "failures": [
                *(
                    {"part": "file", "about": str(self.config.path), "failure": error}
                    for error in self._reload_errors
                ),
                *self._components.state(),
            ],
            "alarms": [alarm.message() for alarm in self._alarm_watch.alarms],
            "export": self.exports(),
            "disk_buffer": self._disk_buffer.state(),
            "loaded": describe_loaded(loaded),
        }

    def exports(self) -> dict[str, Any]:
        """Return the exported, queued and dropped counts by signal. Empty without an export."""
        if self._bridge is None:
            return {}
        return {
            signal: {
                "exported": health.exported,
                "queued": health.queued,
                "dropped": dict(health.dropped),
                "unavailable": health.unavailable,
                **({"error": health.error} if health.error else {}),
            }
            for signal, health in self._bridge.health().signals.items()
        }


def _describe_missing(status: Status) -> dict[str, Any]:
    """Return the start time and reason for each of a device's missing values."""
    return {
        name: {"since": absence.since, "reason": absence.reason}
        for name, absence in status.missing.items()
    }


def _attach_configured_handlers(config: GatewayConfig) -> Attachment | None:
    return None if config.handlers is None else config.handlers.attach()


def _describe(value: object) -> str:
    """Format a value for `heliograph gateway write`. That of a write-only register is None."""
    return "unknown" if value is None else str(value)
