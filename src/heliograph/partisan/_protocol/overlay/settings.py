# SPDX-License-Identifier: Apache-2.0
"""Settings and counters of HyParView and X-BOT."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from heliograph._util.public_classes import set_module
from heliograph.partisan._protocol.time_units import Nanoseconds, Timed

_SECOND: Final = 1_000_000_000


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class XBotConfig(Timed):
    """Settings of the X-BOT overlay optimization."""

    interval: Nanoseconds = 30 * _SECOND
    """Interval between optimization attempts. Erlang Partisan picks one from 5 to 65 s."""
    candidates: int = 2
    """Number of passive peers considered per attempt, as in the paper and Erlang Partisan."""
    unbiased: int = 1
    """Number of most distant neighbors that a node doesn't agree to replace, the paper's unbiased
    neighbors. These links keep paths short and the overlay connected. A node can still lose one to
    an eviction or to overlapping swaps."""


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class HyParViewConfig(Timed):
    """HyParView's view sizes, walk lengths and timing. Times are `timedelta` or nanoseconds."""

    active: int = 5
    """Active view size: the paper's fanout of 4, plus one. Erlang Partisan's 6 includes the
    node. With a size of 1, more than two nodes keep evicting each other."""
    passive: int = 30
    """Passive view size, as in the paper and Erlang Partisan."""
    active_walk: int = 6
    """Active random walk length (ARWL) of joins and shuffles, as in the paper and Erlang
    Partisan."""
    passive_walk: int = 3
    """Passive random walk length (PRWL): the TTL at which a joiner is added to the passive view.
    The default is the paper's; Erlang Partisan uses 6."""
    shuffle_active: int = 3
    """Number of active peers in a shuffle, as in the paper and Erlang Partisan."""
    shuffle_passive: int = 4
    """Number of passive peers in a shuffle, as in the paper and Erlang Partisan."""
    shuffle_interval: Nanoseconds = 10 * _SECOND
    """Interval between shuffles, as in Erlang Partisan."""
    promotion_interval: Nanoseconds = 5 * _SECOND
    """Interval between periodic attempts to fill the active view, as in Erlang Partisan."""
    request_timeout: Nanoseconds = 2 * _SECOND
    """Timeout for a neighbor request. Erlang Partisan has none."""
    max_rejections: int = 5
    """Number of rejections after which a node stops sending requests, until it loses a neighbor or
    the next promotion interval starts."""
    check_interval: Nanoseconds | None = _SECOND
    """Minimum interval between liveness checks of all neighbors, or None to disable them. A
    rejected neighbor request triggers a check: its sender has lost neighbors, so this node may have
    too."""
    sweep_passive_view: bool = True
    """Whether a node that loses most of its neighbors announces itself to all passive peers and
    removes the unreachable ones. This happens at most once per `failed_quarantine`."""
    failed_quarantine: Nanoseconds = 10 * _SECOND
    """How long gossip about a failed node is ignored."""
    max_failed_peers: int = 128
    """Maximum number of failed nodes remembered; about three times the size of both views."""
    departed_quarantine: Nanoseconds = 600 * _SECOND
    """How long gossip about a node that has left is ignored."""
    max_departed_peers: int = 1_024
    """Maximum number of departed nodes remembered."""
    probe_interval: Nanoseconds = 30 * _SECOND
    """Interval between attempts to reach a lost neighbor or a seed."""
    probes_per_promotion: int = 300
    """On average, one in this many probes requests a passive peer although the active view is full;
    0 disables this. By default, a node replaces a neighbor every few hours, so views stay full."""
    max_evicted_peers: int = 128
    """Number of nodes evicted from the passive view that are remembered as a last resort; 0
    disables this. With both views, the default covers about 160 nodes, so some survive even if 90%
    fail."""
    partition_check_interval: Nanoseconds = 30 * _SECOND
    """Interval between checks for a partition of the overlay, in which a small group of nodes have
    full active views that only contain each other. Each check is a breadth-first search."""
    partition_check_size: int = 16
    """Number of reachable nodes at which that check concludes that there is no partition; 0
    disables it. With an active view of five, the default ends a check after about three visits."""
    max_lost_neighbors: int = 32
    """Maximum number of failed neighbors remembered for retrying."""
    max_disconnect_ids: int = 1_024
    """Maximum number of nodes whose disconnect IDs are remembered, in each direction."""
    max_exchange_size: int = 64
    """Maximum number of nodes accepted in an exchange list, unless this node's own shuffles are
    larger. A default shuffle has 8."""
    max_ttl: int = 64
    """Maximum TTL accepted in a random walk, unless `active_walk` is higher."""
    emulate_erlang: bool = False
    """Whether to emulate Erlang Partisan, which sends one high-priority request at a time and
    doesn't refill after an eviction unless it is isolated. The paper sends one request per free
    slot."""
    xbot: XBotConfig | None = None
    """Settings of X-BOT, which replaces distant neighbors with closer ones. None disables it."""

    def __post_init__(self) -> None:
        super().__post_init__()
        for name in (
            "active",
            "passive",
            "max_failed_peers",
            "max_departed_peers",
            "max_lost_neighbors",
            "max_disconnect_ids",
        ):
            if getattr(self, name) < 1:
                raise ValueError(f"{name} is {getattr(self, name)}; it must be at least 1")
        if self.max_evicted_peers < 0:
            raise ValueError(
                f"max_evicted_peers is {self.max_evicted_peers}; it must be at least 0"
            )


@dataclass(slots=True)
class HyParViewStatistics:
    """Cumulative counters."""

    shuffles: int = 0
    """Shuffles started by this node."""
    promotions: int = 0
    """Neighbor requests sent."""
    accepted: int = 0
    """Neighbor requests that were accepted."""
    rejected: int = 0
    """Neighbor requests that were rejected."""
    evictions: int = 0
    """Neighbors evicted from the active view."""
    checks: int = 0
    """Liveness checks of all neighbors."""
    probes: int = 0
    """Probes sent to lost neighbors, passive peers and seeds."""
    recalled: int = 0
    """Acquaintances tried because the passive view was exhausted."""
    optimizations: int = 0
    """X-BOT optimization requests sent."""
    optimized: int = 0
    """Optimizations that succeeded."""
    unoptimized: int = 0
    """Optimizations rejected because one of the four nodes would not have benefited."""
    islands: int = 0
    """Islands detected."""
    looked_over: int = 0
    """Sweeps of the passive view after a mass failure."""
    denied: int = 0
    """Times that gossip about a failed or departed node was ignored."""
    stale: int = 0
    """Messages that predated a disconnect or loss of their sender, and were answered with its
    ID."""
    forged: int = 0
    """Messages dropped because their sender field didn't match the connection's peer."""
    malformed: int = 0
    """Messages dropped because of invalid contents or an unknown type."""
