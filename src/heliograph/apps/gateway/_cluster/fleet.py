# SPDX-License-Identifier: Apache-2.0
"""The fleet of gateways: connects cluster membership to the assignment of devices."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable, Mapping
from contextlib import AsyncExitStack, suppress

from heliograph.apps.gateway import _events as events
from heliograph.apps.gateway._alarms import Alarm, AlarmWatch
from heliograph.apps.gateway._cluster.device_assignment import Sharing, assigned_devices, identities
from heliograph.apps.gateway._cluster.peers import Peers, check_membership, make_node
from heliograph.apps.gateway._config.gateway_config import GatewayConfig
lazy from heliograph.apps.gateway._writes.set_points import SetPoints
lazy from heliograph.apps.gateway._writes.write_state import SetPoint
lazy from heliograph.partisan import Node


class Fleet:
    """One gateway's view of the fleet. Without a cluster, it is the only member.

    Args:
        config: This gateway's configuration.

    Attributes:
        node: This gateway's cluster node, or None without a cluster.
        peers: The other gateways, or None without a cluster or before `join`.
    """

    def __init__(self, config: GatewayConfig) -> None:
        self._config = config
        cluster = config.cluster
        self._cluster = cluster
        self._name = config.name
        self.node: Node | None = None if cluster is None else make_node(cluster)
        self.peers: Peers | None = None
        takeover_delay_ns = 0 if cluster is None else round(cluster.takeover_delay * 1e9)
        self._sharing = Sharing(self._name, takeover_delay_ns)
        self._identities = identities(config)
        self._differing_count: int | None = None
        self._rebalance_event = asyncio.Event()
        self._changed = False

    async def join(self, stack: AsyncExitStack, watch: AlarmWatch, set_points: SetPoints) -> None:
        """Start the cluster node, and register its shutdown on `stack`."""
        if self.node is None or self._cluster is None:
            return
        self.peers = Peers(
            self.node,
            self._cluster.seeds,
            file=lambda: self._identities,
            changed=self.request_rebalance,
            on_polls_reported=self._rebalance_event.set,
            on_difference=self._report_difference,
            on_alarm=watch.receive_alarm,
            initial_alarms=lambda: [alarm for alarm in watch.alarms if alarm.device in self.mine],
            answer_query=watch.answer_query,
            on_reminder=watch.receive_reminder,
            set_points=set_points,
        )
        if self._cluster.state is not None:
            check_membership(self._cluster.state)
        await stack.enter_async_context(self.node)

    async def wait_for_peers(self) -> None:
        """Wait up to `startup_timeout` for the other gateways, to avoid polling a device twice."""
        if self.peers is not None and self._cluster is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._cluster.startup_timeout):
                    await self.peers.handshake_done.wait()

    def reloaded(self, config: GatewayConfig) -> None:
        """Switch to a new configuration."""
        self._config = config
        self._identities = identities(config)

    # -- Device assignment ------------------------------------------------------------------------

    @property
    def mine(self) -> frozenset[str]:
        """The devices that this gateway polls."""
        return self._sharing.mine

    @property
    def living(self) -> frozenset[str]:
        """The gateways that share the devices."""
        return self._sharing.living

    @property
    def settled(self) -> bool:
        """Whether no device is waiting to be taken over."""
        return self._sharing.due is None

    def request_rebalance(self) -> None:
        """Request a rebalance. Safe to call from an event loop signal handler."""
        self._changed = True
        self._rebalance_event.set()

    async def changed(self) -> bool:
        """Wait until devices may be ready to take, and return whether a rebalance was requested."""
        due = self._sharing.due
        timeout = None if due is None else max(0.0, (due - time.monotonic_ns()) / 1e9)
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._rebalance_event.wait()
        self._rebalance_event.clear()
        changed = self._changed
        self._changed = False
        return changed

    def rebalance(self) -> frozenset[str]:
        """Reassign the devices among the live gateways, and return the ones to release."""
        others: set[str] = set()
        files = {self._name: self._identities}
        if self.peers is not None:
            others = self.peers.living
            files = self.peers.files | files
        return self._sharing.see(files, others, time.monotonic_ns())

    def take(self) -> frozenset[str]:
        """Return the devices to start polling now."""
        polled_by_peers = () if self.peers is None else self.peers.polled.values()
        return self._sharing.take(time.monotonic_ns(), frozenset().union(*polled_by_peers))

    def drop(self, devices: Iterable[str]) -> frozenset[str]:
        """Mark devices as not polled, so that they are taken again. Return those that were."""
        return self._sharing.drop(devices)

    def find_unattended(self, devices: Iterable[str]) -> set[str]:
        """Return those of `devices` that this gateway may poll, and no other polls or will take."""
        if self.peers is None:
            return self._identities.keys() & devices
        files = self.peers.files | {self._name: self._identities}
        successors = [files.get(name, {}) for name in self.peers.living - self.peers.stopping]
        return {
            device
            for device in assigned_devices(self._name, {self._name}, files).intersection(devices)
            if self.poller_of(device) in {None, self._name}
            and all(file.get(device) != self._identities[device] for file in successors)
        }

    def claim(self, devices: Iterable[str]) -> frozenset[str]:
        """Mark devices as polled, without the takeover delay. Return those that weren't yet."""
        claimed = frozenset(devices) - self.mine
        self._sharing.mine |= claimed
        return claimed

    def poller_of(self, device: str) -> str | None:
        """Return the gateway that polls a device, or None during a handover."""
        if device in self.mine:
            return self._name
        polled_by_gateway: Mapping[str, frozenset[str]] = (
            {} if self.peers is None else self.peers.polled
        )
        for name, polled in polled_by_gateway.items():
            if device in polled:
                return name
        return None

    # -- Notifying peers --------------------------------------------------------------------------

    def announce_devices(self) -> None:
        """Send the list of locally polled devices to the other gateways."""
        if self.peers is not None:
            self.peers.polls(self.mine)

    def broadcast(self, alarm: Alarm) -> None:
        """Send an alarm to the other gateways."""
        if self.peers is not None:
            self.peers.broadcast(alarm)

    def share(self, point: SetPoint) -> None:
        """Send a set point to the other gateways."""
        if self.peers is not None:
            self.peers.share(point)

    # -- Status -----------------------------------------------------------------------------------

    @property
    def differences(self) -> dict[str, list[str]]:
        """The devices that each other gateway configures differently, by gateway name."""
        return {} if self.peers is None else dict(self.peers.differences)

    @property
    def members(self) -> dict[str, str]:
        """The members of the cluster, and their states."""
        if self.node is None or not self.node.running:
            return {}
        return {member.name: member.state for member in self.node.members()}

    def save_errors(self) -> dict[str, Exception]:
        """Return the error that prevents saving the membership, if any, keyed by its file."""
        if self.node is None or self._cluster is None or self.node.save_error is None:
            return {}
        return {str(self._cluster.state): self.node.save_error}

    def report(self) -> None:
        """Emit the number of gateways with a different configuration, if it has changed."""
        if self.peers is None:
            return
        differing = len(self.peers.differences)
        if differing != self._differing_count:
            self._differing_count = differing
            events.STATE_PEERS.execute({"peers_differing": differing}, {})

    def _report_difference(self, peer: str) -> None:
        devices = self.differences[peer]
        events.PEER_DIFFERS.execute({}, {"gateway": self._name, "peer": peer, "devices": devices})
