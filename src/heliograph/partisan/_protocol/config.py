# SPDX-License-Identifier: Apache-2.0
"""Protocol settings: heartbeat interval, timeouts, reconnect backoff and limits."""

from __future__ import annotations

from dataclasses import dataclass, field

from heliograph._util.public_classes import set_module
from heliograph.partisan._protocol.acknowledged_messages import DeliveryConfig
from heliograph.partisan._protocol.causal import CausalConfig
from heliograph.partisan._protocol.failure_detection import DetectionConfig
from heliograph.partisan._protocol.membership import MAX_ENTRIES, MAX_TOKENS
from heliograph.partisan._protocol.plumtree import PlumtreeConfig
from heliograph.partisan._protocol.relay import RelayConfig
from heliograph.partisan._protocol.time_units import Nanoseconds, Timed
from heliograph.partisan.wire._refs import RefFormat

_SECOND = 1_000_000_000
_POSITIVE_SETTINGS = (
    "gossip_interval",
    "handshake_timeout",
    "idle_timeout",
    "ping_timeout",
    "ping_attempts",
    "parallelism_limit",
    "max_members",
    "max_tokens",
    "gossip_backlog",
)


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class ProtocolConfig(Timed):
    """Timing and limits for membership and connections.

        ProtocolConfig(idle_timeout=timedelta(seconds=5), ping_attempts=3)

    Pass durations as `timedelta`, here and in the nested settings. Plain numbers and the attributes
    are in nanoseconds.

    The heartbeat interval is `idle_timeout`.

    Raises:
        ValueError: A setting that must be positive is not, or a duration is between 0 and 1 ms.
    """

    gossip_interval: Nanoseconds = 10 * _SECOND
    """Interval for gossiping the full state to all peers; Erlang Partisan's `periodic_interval`."""
    connection_interval: Nanoseconds = _SECOND
    """Interval between attempts to open missing connections, as in Erlang Partisan."""
    handshake_timeout: Nanoseconds = 10 * _SECOND
    """Time limit for a connection's handshake. Erlang Partisan has none."""
    idle_timeout: Nanoseconds = 20 * _SECOND
    """The heartbeat interval: the dialing side sends a ping after this long without receiving
    anything, and the accepting side after 25% longer. Same name as in Erlang Partisan."""
    ping_timeout: Nanoseconds = 10 * _SECOND
    """The heartbeat timeout: how long to wait for a pong before pinging again; Erlang Partisan's
    `timeout`."""
    ping_attempts: int = 5
    """Number of unanswered pings that closes the connection; Erlang Partisan's `max_attempts`."""
    backoff_initial: Nanoseconds = _SECOND // 4
    """Initial reconnect backoff. Erlang Partisan uses a fixed 1 s."""
    backoff_limit: Nanoseconds = 10 * _SECOND
    """Maximum reconnect backoff."""
    backoff_jitter: float = 0.5
    """Fraction of each backoff delay that is randomized, from 0 to 1."""
    flap_window: Nanoseconds = 600 * _SECOND
    """Period over which a peer's disconnections are counted."""
    flap_damping: bool = False
    """Whether each disconnection within `flap_window` doubles the reconnect backoff, as a failed
    attempt does. This dampens flapping peers."""
    parallelism_limit: int = 128
    """Maximum number of connections per channel, regardless of what the peer declares."""
    max_members: int = MAX_ENTRIES
    """Maximum number of membership entries, including tombstones. Larger states are rejected."""
    max_tokens: int = MAX_TOKENS
    """Maximum number of tokens per entry. A node adds one each time it rejoins at an address."""
    gossip_backlog: int = 8
    """Maximum number of gossip messages queued for a peer that is still connecting. The oldest
    is dropped."""
    max_monitors: int = 65_536
    """Maximum number of monitors that other nodes may hold on this node's processes, and of
    responses queued for a peer that is still connecting."""
    reference_format: RefFormat = "improper_list"
    """Encoding of process references; Erlang Partisan's `remote_ref_format`."""
    detection: DetectionConfig | None = None
    """Settings of the failure detector, which suspects a peer before declaring it down. None
    disables it, so that only `ping_attempts` applies, as in Erlang Partisan."""
    delivery: DeliveryConfig = field(default_factory=DeliveryConfig)
    """Settings of acknowledged delivery."""
    causal: CausalConfig = field(default_factory=CausalConfig)
    """Settings of causal delivery."""
    broadcast: PlumtreeConfig = field(default_factory=PlumtreeConfig)
    """Settings of the broadcast trees."""
    relay: RelayConfig = field(default_factory=RelayConfig)
    """Settings for relaying messages through other nodes."""
    handshake_backlog: int = 64
    """Maximum number of messages buffered from a peer that has not sent its hello yet."""
    check_timeout: Nanoseconds = 2 * _SECOND
    """Pong timeout when the overlay requests an immediate liveness check of its neighbors."""
    disconnect_grace: Nanoseconds = _SECOND // 10
    """How long to wait for a disconnected neighbor's reason, which arrives on another
    connection."""
    linger: Nanoseconds = 10 * _SECOND
    """How long an idle connection to a non-neighbor stays open."""
    retain: Nanoseconds = 60 * _SECOND
    """How long unacknowledged and unread messages are retained for a neighbor that was lost."""
    max_non_neighbors: int = 1_024
    """Maximum number of non-neighbors that an overlay node may exchange messages with."""
    forget_after: Nanoseconds | None = None
    """How long a member may be unreachable before this node removes it from the cluster and drops
    its pending messages. None never removes members. This only applies to a full mesh. Choose a
    value longer than any network partition, or both sides will have to rejoin afterward.
    A restart resets the clock, so also keep it well below the time between deploys."""

    def __post_init__(self) -> None:
        super().__post_init__()
        # A month in seconds would otherwise pass as 2.6 ms.
        if self.forget_after is not None and 0 < self.forget_after < _SECOND // 10:
            raise ValueError(
                f"ProtocolConfig.forget_after is {self.forget_after} nanoseconds, which is less"
                " than 0.1 s; for seconds, pass timedelta(seconds=...)"
            )
        for name in _POSITIVE_SETTINGS:
            value = getattr(self, name)
            if not value > 0:
                raise ValueError(f"ProtocolConfig.{name} is {value}; it must be above 0")
