# SPDX-License-Identifier: Apache-2.0
"""X-BOT overlay optimization: replaces distant neighbors with closer ones at constant degree.

This implements Leitão, Marques, Pereira and Rodrigues, "X-BOT: a protocol for resilient
optimization of unstructured overlay networks" (IEEE TPDS 2012). A swap involves four nodes. The
initiator wants to replace its old neighbor with a candidate. If the candidate's view is full, it
disconnects a distant neighbor, which in turn adopts the initiator's old neighbor if that is
closer. Each node measures distances itself. If a distance is unknown, the node connects to
measure it and decides on a later attempt.

Overlapping swaps can leave a link asymmetric, so each node periodically sends `neighbor` to a
random neighbor.

```text
initiator ── optimization ──► candidate ── replace ──► disconnected ── switch ──► old
initiator ◄─ optimization_reply ─ candidate ◄─ replace_reply ─ disconnected ◄─ switch_reply ─ old
```

The wire format is Erlang Partisan's, although its own implementation crashes on every attempt.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from heliograph.partisan._protocol.overlay.settings import XBotConfig
from heliograph.partisan.overlay import Connect, Effect, Send, SetTimer
from heliograph.partisan.wire import NodeSpec
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Optimization,
    OptimizationReply,
    Replace,
    ReplaceReply,
    Switch,
    SwitchReply,
)
lazy from heliograph.partisan._protocol.overlay.views import Neighborhood

__all__ = ["SPEAKERS", "XBot", "XBotConfig"]

SPEAKERS: Final[dict[type, str]] = {
    Optimization: "initiator",
    OptimizationReply: "candidate",
    Replace: "candidate",
    ReplaceReply: "disconnected",
    Switch: "disconnected",
    SwitchReply: "old",
}
"""Maps each message class to the field that names its sender."""


class XBot:
    """Optimizes one node's active view.

    Args:
        views: The node's views.
        config: X-BOT settings.
        distance: Returns the link cost to a node, or None if it is unknown.
    """

    def __init__(
        self,
        views: Neighborhood,
        config: XBotConfig,
        distance: Callable[[NodeSpec], float | None],
    ) -> None:
        self.config = config
        self._views = views
        self._distance = distance
        self.handlers: dict[type, Callable[..., list[Effect]]] = {
            Optimization: self._on_optimization,
            OptimizationReply: self._on_optimization_reply,
            Replace: self._on_replace,
            ReplaceReply: self._on_replace_reply,
            Switch: self._on_switch,
            SwitchReply: self._on_switch_reply,
        }

    def fired(self, now: int) -> list[Effect]:
        """Try to replace distant neighbors with closer peers from the passive view."""
        views = self._views
        effects: list[Effect] = [
            SetTimer("xbot", now + self.config.interval),
            *views.confirm_random_neighbor(),
        ]
        if not views.is_full:
            return effects
        replaceable = self._replaceable_neighbors()
        candidates = views.some_passive(self.config.candidates)
        effects += self._measure(candidates)
        for candidate in candidates:
            if not replaceable:
                break
            old = replaceable[0]
            if self._is_closer(candidate, old):
                replaceable.pop(0)
                views.statistics.optimizations += 1
                message = Optimization(UNDEFINED, old, views.spec, candidate, None)
                effects.append(Send((candidate,), message))
        return effects

    # --- as the candidate ---

    def _on_optimization(self, message: Optimization, now: int) -> list[Effect]:
        views = self._views
        initiator = message.initiator
        if not views.is_full:
            reply = OptimizationReply(True, message.old, initiator, views.spec, None)
            return [Send((initiator,), reply), *views.adopt(initiator, now)]
        # Skip the initiator's old neighbor, which would otherwise lose two links.
        replaceable = [
            spec for spec in self._replaceable_neighbors() if spec.name != message.old.name
        ]
        if not replaceable or not self._is_closer(initiator, replaceable[0]):
            reply = OptimizationReply(False, message.old, initiator, views.spec, None)
            return [Send((initiator,), reply)]
        replace = Replace(UNDEFINED, message.old, initiator, views.spec, replaceable[0])
        return [Send((replaceable[0],), replace)]

    def _on_replace_reply(self, message: ReplaceReply, now: int) -> list[Effect]:
        views = self._views
        initiator = message.initiator
        disconnected = message.disconnected
        accepted = message.flag is True and disconnected is not None
        effects: list[Effect] = []
        if accepted and disconnected is not None:
            effects = [*views.release(disconnected, now), *views.adopt(initiator, now)]
        reply = OptimizationReply(accepted, message.old, initiator, views.spec, disconnected)
        return [*effects, Send((initiator,), reply)]

    # --- as the candidate's neighbor ---

    def _on_replace(self, message: Replace, now: int) -> list[Effect]:  # noqa: ARG002
        views = self._views
        is_new_link = message.old.name not in {views.spec.name, *views.neighbors}
        if (
            is_new_link
            and self._is_replaceable(message.candidate)
            and self._is_closer(message.old, message.candidate)
        ):
            switch = Switch(
                UNDEFINED, message.old, message.initiator, message.candidate, views.spec
            )
            return [Send((message.old,), switch)]
        reply = ReplaceReply(False, message.old, message.initiator, message.candidate, views.spec)
        measure = self._measure([message.old]) if is_new_link else []
        return [Send((message.candidate,), reply), *measure]

    def _on_switch_reply(self, message: SwitchReply, now: int) -> list[Effect]:
        views = self._views
        effects: list[Effect] = []
        if message.flag is True:
            effects = [*views.release(message.candidate, now), *views.adopt(message.old, now)]
        reply = ReplaceReply(
            message.flag, message.old, message.initiator, message.candidate, views.spec
        )
        return [*effects, Send((message.candidate,), reply)]

    # --- as the initiator's old neighbor ---

    def _on_switch(self, message: Switch, now: int) -> list[Effect]:
        views = self._views
        disconnected = message.disconnected
        if disconnected is None:
            return []
        effects: list[Effect] = []
        accepted = self._is_replaceable(message.initiator)
        if accepted:
            effects = [*views.release(message.initiator, now), *views.adopt(disconnected, now)]
        reply = SwitchReply(
            accepted, views.spec, message.initiator, message.candidate, disconnected
        )
        return [*effects, Send((disconnected,), reply)]

    # --- as the initiator ---

    def _on_optimization_reply(self, message: OptimizationReply, now: int) -> list[Effect]:
        views = self._views
        if message.flag is not True:
            views.statistics.unoptimized += 1
            return []
        views.statistics.optimized += 1
        # If the candidate had a free slot, the old neighbor has not been notified yet.
        disconnect = views.drop if message.disconnected is None else views.release
        return [*disconnect(message.old, now), *views.adopt(message.candidate, now)]

    # --- distances ---

    def _replaceable_neighbors(self) -> list[NodeSpec]:
        """Return the neighbors that may be replaced, most distant first.

        This excludes the unbiased neighbors and those whose distance is unknown.
        """
        views = self._views
        measured = [
            (distance, views.random.random(), spec)  # break ties randomly
            for spec in views.neighbors.values()
            if (distance := self._distance(spec)) is not None
        ]
        measured.sort(key=lambda entry: entry[:2], reverse=True)
        return [spec for _, _, spec in measured[self.config.unbiased :]]

    def _is_replaceable(self, node: NodeSpec) -> bool:
        return any(spec.name == node.name for spec in self._replaceable_neighbors())

    def _measure(self, nodes: list[NodeSpec]) -> list[Effect]:
        """Connect to the nodes whose distance is unknown, to measure it for the next attempt."""
        unmeasured = tuple([spec for spec in nodes if self._distance(spec) is None])
        return [Connect(unmeasured)] if unmeasured else []

    def _is_closer(self, node: NodeSpec, other: NodeSpec) -> bool:
        distance = self._distance(node)
        other_distance = self._distance(other)
        return distance is not None and other_distance is not None and distance < other_distance
