# SPDX-License-Identifier: Apache-2.0
"""The faults of a cluster scenario, and how long each of them may disturb the cluster."""

# ruff: noqa: ASYNC109 - steps pass their timeout on to the node

from __future__ import annotations

import asyncio
import inspect
import itertools
import math
import time
from abc import ABC, abstractmethod
from contextlib import suppress

from heliograph import partisan
from tests.scenarios.cluster_delivery import DeliveryOracle
from tests.scenarios.cluster_nodes import (
    MAX_BACKOFF_S,
    MAX_DETECTION_S,
    Incarnation,
    Pause,
    full_name,
)
from tests.scenarios.simulation import Simulation, pause
from tests.support.faulty_network import FaultyNetwork

RECOVERY_S = 3 * MAX_BACKOFF_S
"""The time to reconnect in both directions, and to retransmit."""
DOCUMENTED_ERRORS = (
    partisan.NoReplyError,
    partisan.NotConnectedError,
    partisan.UnknownNodeError,
    partisan.NodeClosedError,
)


class FaultyCluster(Simulation, ABC):
    """Runs the nodes and injects faults. The subclass adds the traffic and its checks."""

    network: FaultyNetwork

    def __init__(self, scenario):
        super().__init__(scenario)
        self.oracle = DeliveryOracle(self.check, self.settings)
        self.latency = self.settings.get("latency", 0)
        """The maximum. Connections differ, so that they overtake each other."""
        self.nodes = {}
        """The latest incarnation of each name, until a node with another name replaces it."""
        self.names = {role: role for role in "abcd"[: self.settings.get("nodes", 2)]}
        """The current name of the node that steps refer to by each letter."""
        self.retired_calmly = set()
        """The retired names whose departure no other fault can have hidden from a member."""
        self.disruption_count = 0
        self.ports = itertools.count(5000)
        self.busy = {}
        """The tasks of the nodes that restart, rejoin, reopen an inbox or are being replaced."""
        self.disturbed_until = dict.fromkeys(["network", "connections", "nodes", "consumers"], 0)
        """A fault that breaks connections also disturbs the network, which may merely be slow."""
        self.network_fault_count = 0
        self.cuts = {}
        """Until when two nodes can't connect to each other, by their names in either order."""
        self.has_removed_node = False
        self.split_until = {}
        """By node: until when its last `remove` or `leave` step split the cluster."""
        self.may_block_channels = False
        """Whether there is traffic that blocks its channel at a full inbox."""

    @abstractmethod
    def on_read(self, receiver, inbox, body, idle_since):
        """Check a message that a consumer has read."""

    @abstractmethod
    def on_call_start(self, callee, token):
        """Check a call or request that the application has started to serve."""

    async def run_step(self, action, options):
        parameters = inspect.signature(getattr(self, f"do_{action}")).parameters
        for option in parameters.keys() & {"node", "peer", "path"}:
            roles = options.get(option, parameters[option].default)
            if not set(roles) <= set(self.names):  # minimizing may have removed a node
                return
            names = [self.names[role] for role in roles]
            options[option] = names if option == "path" else names[0]
        await super().run_step(action, options)

    def start_on(self, name, call):
        return self.nodes[name].host.run(self.start_call, call)

    # -- Faults -----------------------------------------------------------------------------------

    def disturb(self, part, seconds):
        self.disturbed_until[part] = max(self.disturbed_until[part], time.monotonic() + seconds)

    def calm_since(self, *, ignore_nodes=False):
        """Return the time from which no fault excuses a delay or an error."""
        times = [self.disturbed_until["network"], *self.oracle.departed_until.values()]
        if not ignore_nodes:
            times.append(math.inf if self.busy else self.disturbed_until["nodes"])
        if self.may_block_channels:
            times.append(self.disturbed_until["consumers"])
        return max(times)

    def disturb_network(self, seconds, *, breaks_connections=False):
        self.network_fault_count += 1
        if breaks_connections:
            self.disturb("connections", seconds + RECOVERY_S)
        # HyParView replaces a lost neighbor at its own pace, so only a join is sure to restore it.
        is_permanent = self.settings.get("manager") == "HyParView"
        self.disturb("network", math.inf if is_permanent else seconds + RECOVERY_S)

    async def do_pause(self, node="b", inbox="jobs", seconds=3, after=0, *, batch=False):
        self.disturb("consumers", seconds + RECOVERY_S)
        self.nodes[node].pause(inbox, Pause(time.monotonic() + seconds, after, batch))

    async def do_stall(self, seconds=0.5):
        self.disturb_network(seconds)
        await super().do_stall(seconds)

    async def do_delay(self, node="a", peer="b", seconds=1):
        self.disturb_network(seconds)
        self.network.stall(node, peer, seconds)

    async def do_partition(self, node="b", seconds=1):
        for peer in self.nodes:
            await self.do_delay(node, peer, seconds)
            await self.do_delay(peer, node, seconds)

    async def do_reset(self, node="b", peer="a", dialed_by=None, only=None, end=None):
        """Reset connections between two nodes. If `end` is given, the other end isn't notified."""
        self.disturb_network(MAX_DETECTION_S if end else 0, breaks_connections=True)
        self.reset_connections(node, peer, dialed_by, only, end)

    async def do_cut(self, node="a", peer="b", seconds=3):
        """Disconnect two nodes, which both notice, and keep them from reconnecting."""
        self.disturb_network(seconds, breaks_connections=True)
        self.reset_connections(node, peer)
        for path in [(node, peer), (peer, node)]:
            self.network.stall(*path, seconds)
            self.cuts[path] = time.monotonic() + seconds

    def reset_connections(self, node, peer, dialed_by=None, only=None, end=None):
        clients = []
        if dialed_by != "peer":
            clients += self.network.connections(node, peer)
        if dialed_by != "node":
            clients += self.network.connections(peer, node)
        for client in clients if only is None else clients[only::4]:
            if end != "server":
                client.reset()
            if end != "client":
                client.peer.reset()

    async def do_reopen(self, node="b", inbox="jobs", seconds=1):
        async def reopen(receiver):
            await receiver.close_inbox(inbox)
            await asyncio.sleep(seconds)
            receiver.open_inbox(inbox)

        await self.disrupt(node, reopen)

    async def do_restart(self, node="b", *, how="exit", seconds=1, move=False, blocking=False):
        """Restart a node. With `blocking="start"`, the next step runs while it is joining.

        Its consumers keep reading during the exit if `how` is "drain" or "leave".
        """
        started = asyncio.Event()

        async def restart(previous):
            started_at = time.monotonic()
            # A join has no effect if the node only learns of its removal afterward.
            is_still_removed = self.has_removed_node and len(previous.node.members()) == 1
            if how == "leave":
                self.oracle.departed_until[node] = math.inf
            await self.terminate(previous, how)
            if is_still_removed or max(self.split_until.values(), default=0) > started_at:
                self.oracle.stopped_during_split.add(previous)
            neighbors = self.nodes.keys() - {node}
            await asyncio.sleep(seconds)
            if neighbors <= self.oracle.retired:  # its read positions have left with them
                self.oracle.stopped_during_split.add(previous)
            await self.start_node(node, next(self.ports) if move else previous.port)
            started.set()
            await self.join_all(node)

        if node not in self.busy:
            await self.disrupt(node, restart, blocking=blocking is True)
            if blocking == "start":
                await started.wait()
                await pause(0, turns=4)

    async def do_replace(self, node="b", *, how="leave", seconds=1, surge=False, blocking=False):
        """Replace a full mesh's node with one that has a new name, as a deployment does.

        With `surge`, the new node joins first. Unless the old one leaves, a peer removes it.
        """
        role = node[0]
        successor = f"{role}{int(node[1:] or 0) + 1}"

        async def start_successor():
            await self.start_node(successor, next(self.ports))
            await self.join_all(successor)
            self.oracle.member_since[successor] = time.monotonic() + RECOVERY_S

        async def replace(previous):
            started_at = time.monotonic()
            disruption_count = self.disruption_count
            was_alone = len(self.busy) == 1
            if surge:
                await start_successor()
            self.oracle.retired.add(node)
            await self.terminate(previous, how)
            await asyncio.sleep(seconds)
            if how != "leave":
                await self.expel(node, next(name for name in self.nodes if name != node))
            if not surge:
                await start_successor()
            self.names[role] = successor
            del self.nodes[node]
            is_calm = was_alone and self.disruption_count == disruption_count
            if is_calm and self.calm_since(ignore_nodes=True) < started_at:
                self.retired_calmly.add(node)

        await self.disrupt(node, replace, blocking=blocking)

    async def terminate(self, incarnation, how):
        if len(self.busy) == 1:
            incarnation.calm_since = max(
                self.disturbed_until["network"],
                self.disturbed_until["nodes"],
                self.disturbed_until["consumers"] if self.may_block_channels else 0,
            )
        if how == "leave":
            await incarnation.leave(None)
            incarnation.has_left = True
        elif how in {"kill", "power"}:
            self.network.crash(incarnation.host, silently=how == "power")
        if how == "power":
            self.disturb_network(MAX_DETECTION_S, breaks_connections=True)
        await incarnation.stop(drain=how in {"drain", "leave"})

    async def expel(self, name, remover):
        """Remove a node that has stopped, unless the remover has stopped or doesn't list it."""

        async def remove(incarnation):
            with suppress(partisan.UnknownNodeError, partisan.NodeClosedError):
                await incarnation.node.leave(full_name(name), timeout=1)

        await self.start_on(remover, remove(self.nodes[remover]))

    async def do_leave(self, node="b", *, seconds=1, timeout=5, blocking=False):
        await self.do_remove(node, node, seconds=seconds, timeout=timeout, blocking=blocking)

    async def do_remove(self, node="a", peer="b", *, seconds=1, timeout=5, blocking=False):
        async def remove(remover):
            self.oracle.departed_until[peer] = math.inf
            self.split_until[node] = math.inf
            await remover.poller.poll_async()
            if node == peer:
                await remover.leave(timeout)
            else:
                self.has_removed_node = True
                with suppress(partisan.UnknownNodeError):
                    await remover.node.leave(full_name(peer), timeout=timeout)
            await asyncio.sleep(seconds)
            if peer in self.nodes:  # unless it was replaced in the meantime
                await self.join_all(peer)
            self.split_until[node] = time.monotonic()

        await self.disrupt(node, remove, blocking=blocking)

    async def disrupt(self, name, disruption, *, blocking=False):
        """Run one disruption at a time on each node. The next step waits for a blocking one."""

        async def run_disruption():
            await disruption(self.nodes[name])
            del self.busy[name]
            self.disturb("nodes", RECOVERY_S)

        if name not in self.busy:
            self.disruption_count += 1
            self.busy[name] = self.start_on(name, run_disruption())
            if blocking:
                await self.busy[name]

    # -- Membership -------------------------------------------------------------------------------

    async def start_node(self, name, port):
        self.nodes[name] = Incarnation(name, port, self.settings, self)
        await self.nodes[name].start()

    async def join_all(self, name):
        pairs = [(name, peer) for peer in self.nodes if peer != name]
        if self.settings.get("manager") == "Static":
            pairs += [(peer, name) for _, peer in pairs]
        await asyncio.gather(*(self.start_on(node, self.join(node, peer)) for node, peer in pairs))

    async def join(self, name, peer):
        contact = self.nodes.get(peer)
        if contact is None or contact.stopped or name not in self.nodes:
            return
        joiner = self.nodes[name]
        try:
            await joiner.node.join(full_name(peer), f"127.0.0.1:{contact.port}", timeout=20)
        except (partisan.JoinError, partisan.NodeClosedError) as error:
            self.trace("join failed:", error)
            self.oracle.on_failed_join(joiner, peer)
