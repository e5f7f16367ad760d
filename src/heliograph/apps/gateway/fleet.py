# SPDX-License-Identifier: Apache-2.0
"""The gateways that share the devices, this one included, and which of them polls what."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import TYPE_CHECKING

from heliograph.apps.gateway import events
from heliograph.apps.gateway.device_assignment import Sharing, identities, owner
from heliograph.apps.gateway.peers import Peers, check_membership, make_node

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from contextlib import AsyncExitStack

    from heliograph.apps.gateway.alarms import Alarm, AlarmWatch
    from heliograph.apps.gateway.config.gateway_config import GatewayConfig
    from heliograph.apps.gateway.set_points import SetPoint, SetPoints
    from heliograph.partisan import Node


class Fleet:
    """What a gateway knows of the fleet; without a cluster it is alone in it.

    Args:
        config: What this gateway's file holds.

    Attributes:
        node: Its node in the cluster; None without one.
        peers: The other gateways; None without a cluster, and until `join`.
    """

    def __init__(self, config: GatewayConfig) -> None:
        self._config = config
        self._cluster = cluster = config.cluster
        self._name = config.name
        self.node: Node | None = None if cluster is None else make_node(cluster)
        self.peers: Peers | None = None
        self._sharing = Sharing(self._name, 0 if cluster is None else round(cluster.settle * 1e9))
        self._identities = identities(config)
        self._differing: int | None = None
        self._woken = asyncio.Event()
        self._changed = False

    async def join(self, stack: AsyncExitStack, watch: AlarmWatch, set_points: SetPoints) -> None:
        """Enter the node, which `stack` leaves, and take part in the cluster from then on."""
        if self.node is None or self._cluster is None:
            return
        self.peers = Peers(
            self.node,
            self._cluster.seeds,
            digest=lambda: self._config.digest,
            file=lambda: self._identities,
            changed=self.change,
            freed=self._woken.set,
            differs=self._differs,
            told=watch.told,
            welcome=lambda: [each for each in watch.alarms if each.device in self.mine],
            answer=watch.answer,
            reminded=watch.reminded,
            set_points=set_points,
        )
        if self._cluster.state is not None:
            check_membership(self._cluster.state)
        await stack.enter_async_context(self.node)

    async def meet(self) -> None:
        """Wait for the others, so that no device is polled twice."""
        if self.peers is not None and self._cluster is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._cluster.patience):
                    await self.peers.met.wait()

    def reloaded(self, config: GatewayConfig) -> None:
        """Go by another file from now on."""
        self._config, self._identities = config, identities(config)

    # -- Which gateway polls a device -------------------------------------------------------------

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
        """Whether nothing is to be taken later."""
        return self._sharing.due is None

    def change(self) -> None:
        """Let the devices be shared out anew; signal handlers of the loop may call it."""
        self._changed = True
        self._woken.set()

    async def changed(self) -> bool:
        """Wait until devices may be taken; return whether they are to be shared out anew."""
        due = self._sharing.due
        timeout = None if due is None else max(0.0, (due - time.monotonic_ns()) / 1e9)
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._woken.wait()
        self._woken.clear()
        changed, self._changed = self._changed, False
        return changed

    def share_out(self) -> frozenset[str]:
        """Share the devices out among the gateways there are now; return what is to be given up."""
        others, files = set[str](), {self._name: self._identities}
        if self.peers is not None:
            others, files = self.peers.living, {**self.peers.files, **files}
        return self._sharing.see(self._identities, others, time.monotonic_ns(), files)

    def take(self) -> frozenset[str]:
        """Return the devices to be polled from now on."""
        held = () if self.peers is None else self.peers.polled.values()
        return self._sharing.take(time.monotonic_ns(), frozenset().union(*held))

    def drop(self, devices: Iterable[str]) -> frozenset[str]:
        """Forget that devices were taken, so that they are taken anew; return which were."""
        return self._sharing.drop(devices)

    def poller_of(self, device: str) -> str | None:
        """Return the gateway that polls a device; None between two of them."""
        if device in self.mine:
            return self._name
        told: Mapping[str, frozenset[str]] = {} if self.peers is None else self.peers.polled
        for name, polled in told.items():
            if device in polled:
                return name
        # Gateways of earlier versions do not say which devices they poll.
        silent = self.living - told.keys() - {self._name}
        supposed = owner(device, self.living)
        return supposed if supposed in silent else None

    # -- Telling the others -----------------------------------------------------------------------

    def tell(self) -> None:
        """Tell the others which devices this gateway polls."""
        if self.peers is not None:
            self.peers.polls(self.mine)

    def broadcast(self, alarm: Alarm) -> None:
        """Tell the others of an alarm."""
        if self.peers is not None:
            self.peers.broadcast(alarm)

    def share(self, point: SetPoint) -> None:
        """Tell the others of a value that is written."""
        if self.peers is not None:
            self.peers.share(point)

    # -- How it is doing --------------------------------------------------------------------------

    @property
    def differences(self) -> dict[str, list[str]]:
        """The gateways whose files differ from this one's, and in which devices."""
        return {} if self.peers is None else dict(self.peers.differences)

    @property
    def members(self) -> dict[str, str]:
        """The members of the cluster, and their states."""
        if self.node is None or not self.node.running:
            return {}
        return {each.name: each.state for each in self.node.members()}

    def unsaved(self) -> dict[str, Exception]:
        """Say why the membership can't be kept, by its file."""
        if self.node is None or self._cluster is None or self.node.unsaved is None:
            return {}
        return {str(self._cluster.state): self.node.unsaved}

    def report(self) -> None:
        """Execute the event of how many files differ, if that has changed."""
        if self.peers is not None and (differing := len(self.peers.differences)) != self._differing:
            self._differing = differing
            events.STATE_PEERS.execute({"peers_differing": differing}, {})

    def _differs(self, peer: str) -> None:
        metadata: events.PeerDiffersMetadata = {"gateway": self._name, "peer": peer}
        if self.differences[peer]:
            metadata["devices"] = self.differences[peer]
        events.PEER_DIFFERS.execute({}, metadata)
