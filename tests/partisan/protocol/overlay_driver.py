# SPDX-License-Identifier: Apache-2.0
"""Drives an `OverlayCore` whose overlay is scripted, to test how it manages connections."""

from __future__ import annotations

import random
from dataclasses import dataclass

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol import MEMBERSHIP, ProtocolConfig, inputs
from heliograph.partisan._protocol.effects import Effect
from heliograph.partisan._protocol.overlay_core import Footing, OverlayCore
from heliograph.partisan.overlay import Overlay
from heliograph.partisan.wire import Atom, ChannelSpec, ListenAddr, NodeSpec, Term
from heliograph.partisan.wire._messages import UNDEFINED, Hello, State
from tests.partisan.protocol.support import N1, N2, N3, SECOND_NS, CoreDriver, of_type


def node_spec(name: Atom, *ports: int) -> NodeSpec:
    """Return a spec with the two standard channels. The default port is the node's number."""
    addresses = tuple(ListenAddr("127.0.0.1", port) for port in ports or (int(name[1]),))
    return NodeSpec(name, addresses, (ChannelSpec(MEMBERSHIP, 1), ChannelSpec(UNDEFINED, 1)))


S1, S2, S3 = node_spec(N1), node_spec(N2), node_spec(N3)


@dataclass
class FakeStatistics:
    """The counters that `OverlayCore` reads from an overlay."""

    shuffles: int = 0
    promotions: int = 0
    accepted: int = 0
    rejected: int = 0


class ScriptedOverlay(Overlay):
    """Records its `inputs`, and responds to the next one with `next_effects`."""

    def __init__(self, footing: Footing) -> None:
        self.spec = footing.spec
        self.footing = footing
        self.neighbors: dict[Atom, NodeSpec] = {}
        self.statistics = FakeStatistics()
        self.inputs: list[on.Input] = []
        self.next_effects: list[on.Effect] = []

    def handle(self, event: on.Input, now: int) -> list[on.Effect]:
        self.inputs.append(event)
        effects = self.next_effects
        self.next_effects = []
        for effect in effects:
            if isinstance(effect, on.NeighborUp):
                self.neighbors[effect.spec.name] = effect.spec
            elif isinstance(effect, on.NeighborDown):
                self.neighbors.pop(effect.spec.name, None)
        return effects

    def state(self) -> Term:
        return Atom("state"), {}, self.footing.epoch


class OverlayCoreDriver(CoreDriver):
    """Starts n1 as an `OverlayCore` with a `ScriptedOverlay`."""

    core: OverlayCore

    def __init__(
        self,
        config: ProtocolConfig | None = None,
        overlay_type: type[ScriptedOverlay] = ScriptedOverlay,
    ) -> None:
        core = OverlayCore(S1, overlay_type, config=config, random=random.Random(0), now=SECOND_NS)
        assert isinstance(core.overlay, ScriptedOverlay)
        self.overlay: ScriptedOverlay = core.overlay
        self._start(core, SECOND_NS)

    def apply(self, *effects: on.Effect) -> list[Effect]:
        """Make the overlay return `effects` now, and return the core's resulting effects."""
        self.overlay.next_effects = list(effects)
        return self.fire("overlay", "now")

    def complete_dial(self, state: Term = None, tag: Atom = UNDEFINED) -> int:
        """Complete the oldest dial and its handshake, and return the connection.

        The peer sends `state`, which by default is that of an Erlang node.
        """
        dial = self.dials.pop(0)
        self.handle(inputs.Dialled(dial.connection))
        self.receive(dial.connection, Hello(dial.peer))
        if state is None:
            state = (Atom("state"), {}, 1)
        self.now += 1_000
        self.receive(dial.connection, State(tag, state))
        return dial.connection

    def add_neighbor(self, spec: NodeSpec = S2, state: Term = None) -> list[int]:
        """Make a node a neighbor, complete all dials, and return the connections."""
        self.apply(on.NeighborUp(spec))
        connections = []
        while self.dials:
            connections.append(self.complete_dial(state))
        return connections

    def effects_of[T](self, effect_type: type[T]) -> list[T]:
        """Return the effects of the most recent input that are instances of `effect_type`."""
        return of_type(effect_type, self.effects)

    def last_input(self) -> on.Input:
        """Return the overlay's most recent input."""
        return self.overlay.inputs[-1]

    def lost_inputs(self) -> list[on.Lost]:
        """Return every `Lost` input that the overlay has received."""
        return [event for event in self.overlay.inputs if isinstance(event, on.Lost)]
