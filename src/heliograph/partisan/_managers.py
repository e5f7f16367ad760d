# SPDX-License-Identifier: Apache-2.0
"""Peer service managers, which define the cluster topology: Partisan's own, and custom ones."""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from math import isfinite, isnan
from random import Random
from typing import ClassVar, Final, Literal

from heliograph._util.public_classes import set_module
from heliograph.partisan._addresses import check_node_name, parse_address, resolve
from heliograph.partisan._protocol.overlay import hyparview, scamp, star
from heliograph.partisan._protocol.overlay.scamp import ScampConfig
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan._protocol.overlay_core import Footing
from heliograph.partisan.overlay import Overlay
from heliograph.partisan.wire import Atom, ListenAddr, NodeSpec

_log: Final = logging.getLogger("heliograph.partisan")


@set_module("heliograph.partisan")
class Manager(ABC):
    """Selects a node's neighbors. All nodes of a cluster must use the same kind of manager."""

    mesh: ClassVar[bool] = False
    """Whether every member is a neighbor, in which case no overlay is created."""

    async def prepare(self) -> None:  # noqa: B027 - most managers have nothing to prepare
        """Resolve any required addresses before the node starts.

        Raises:
            OSError: An address cannot be resolved.
        """

    @abstractmethod
    def overlay(self, footing: Footing) -> Overlay:
        """Create the overlay for a node."""


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class FullMesh(Manager):
    """Connects every node to every other, like Partisan's full membership strategy."""

    mesh = True

    def overlay(self, footing: Footing) -> Overlay:  # noqa: ARG002 - the base class's signature
        """Raise a `TypeError`: a full mesh has no overlay."""
        raise TypeError("a full mesh has no overlay")


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class HyParView(Manager):
    """HyParView: a small active view of neighbors, and a larger passive view of replacements.

        HyParView(HyParViewConfig(xbot=XBotConfig()), distance=lambda node: cost_to(node.name))

    Attributes:
        config: View sizes and intervals.
        distance: For X-BOT, returns the cost of a link to a node in any unit, or None if it is
            unknown. Defaults to the measured round-trip time. It receives the node's `NodeSpec`,
            runs in the event loop, and must not block. If it raises an exception, the distance
            counts as unknown, and the first such failure is logged.
    """

    config: HyParViewConfig = field(default_factory=HyParViewConfig)
    distance: Callable[[NodeSpec], float | None] | None = None

    def overlay(self, footing: Footing) -> Overlay:
        """Create the node's active and passive views."""
        return hyparview.HyParView(
            footing.spec,
            random=footing.random,
            config=self.config,
            epoch=footing.epoch,
            distance=footing.distance if self.distance is None else _GuardedDistance(self.distance),
        )


class _GuardedDistance:
    """Wraps an application's distance function, so that its failures don't interrupt X-BOT."""

    def __init__(self, distance: Callable[[NodeSpec], float | None]) -> None:
        self._distance = distance
        self._has_failed = False

    def __call__(self, spec: NodeSpec) -> float | None:
        try:
            distance = self._distance(spec)
        except Exception:  # noqa: BLE001 - application code; the first failure is logged
            if not self._has_failed:
                _log.exception(
                    "The distance function failed for %s, so X-BOT treats the distance as unknown."
                    " Further failures are not logged.",
                    spec.name,
                )
            self._has_failed = True
            return None
        # NaN is unordered, so it would corrupt the ranking of the other neighbors.
        return None if isinstance(distance, float) and isnan(distance) else distance


@dataclass(frozen=True, slots=True)
class _Scamp(Manager):
    """Base class of the two SCAMP versions, which differ only in their overlay class."""

    _overlay_class: ClassVar[type[scamp.ScampV1 | scamp.ScampV2]]

    config: ScampConfig = field(default_factory=ScampConfig)

    def overlay(self, footing: Footing) -> Overlay:
        """Create the node's partial view."""
        return self._overlay_class(
            footing.spec,
            random=footing.random,
            config=self.config,
            actor=footing.actor,
            system_offset=footing.system_offset,
        )


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class ScampV1(_Scamp):
    """SCAMP: partial views that grow logarithmically with the size of the cluster.

    Attributes:
        config: Intervals and limits.
    """

    _overlay_class = scamp.ScampV1


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class ScampV2(_Scamp):
    """SCAMP version 2, in which a leaving node is replaced in the views of other nodes.

    Attributes:
        config: Intervals and limits.
    """

    _overlay_class = scamp.ScampV2


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class ClientServer(Manager):
    """A star topology: clients connect to servers, and servers connect to each other.

    Attributes:
        role: This node's role, `"client"` or `"server"`.
        interval: Seconds between attempts to reconnect to a missing neighbor.

    Raises:
        ValueError: The role or the interval is invalid.
    """

    role: Literal["client", "server"]
    interval: float = 10.0

    def __post_init__(self) -> None:
        if self.role not in {"client", "server"}:
            raise ValueError(f"role is {self.role!r}; it must be 'client' or 'server'")
        _check_interval(self.interval)

    def overlay(self, footing: Footing) -> Overlay:
        """Create the overlay for this node's role."""
        return star.ClientServer(footing.spec, self.role, interval=int(self.interval * 1e9))


@set_module("heliograph.partisan")
class Static(Manager):
    """A fixed list of neighbors.

    Args:
        peers: The name and `host:port` address of each neighbor. May include this node. Host
            names are resolved once, when the node starts, and must be known by then.
        interval: Seconds between attempts to reconnect to a missing neighbor.

    Raises:
        ValueError: A name, an address or the interval is invalid.
    """

    def __init__(self, peers: Iterable[tuple[str, str]], *, interval: float = 10.0) -> None:
        self.peers: dict[str, str] = {check_node_name(name): address for name, address in peers}
        for address in self.peers.values():
            parse_address(address, min_port=1)
        _check_interval(interval)
        self.interval = interval
        self._resolved: dict[str, tuple[ListenAddr, ...]] = {}

    async def prepare(self) -> None:
        """Resolve the addresses.

        Raises:
            OSError: An address cannot be resolved.
        """
        for name, address in self.peers.items():
            self._resolved[name] = await resolve(address)

    def overlay(self, footing: Footing) -> Overlay:
        """Create the overlay from the resolved addresses."""
        nodes = [
            NodeSpec(Atom(name), addresses, footing.spec.channels)
            for name, addresses in self._resolved.items()
        ]
        return star.Static(footing.spec, nodes, interval=int(self.interval * 1e9))


def _check_interval(interval: float) -> None:
    if not isfinite(interval):
        raise ValueError(f"interval is {interval}; it must be a finite number of seconds")


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class CustomOverlay(Manager):
    """A topology that your own `Overlay` defines.

        Node("a@127.0.0.1", manager=CustomOverlay(lambda spec, random: Ring(spec)))

    Attributes:
        factory: Creates the overlay from the node's `NodeSpec` and a random number generator.
    """

    factory: Callable[[NodeSpec, Random], Overlay]

    def overlay(self, footing: Footing) -> Overlay:
        """Create the overlay by calling `factory`."""
        return self.factory(footing.spec, footing.random)
