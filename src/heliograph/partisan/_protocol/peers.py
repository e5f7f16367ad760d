# SPDX-License-Identifier: Apache-2.0
"""Per-peer connection state: open slots, pending dials and reconnect backoff.

A peer's spec declares its channels and the parallelism of each. While the peer is disconnected,
only the default channel is dialed. After that, each pass dials one more connection for every
channel that is below its parallelism. Failed dials are retried with backoff; see `backoff`.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import count
from typing import Final
lazy from random import Random

from heliograph.partisan._protocol.backoff import handshake_timeout_factor, reconnect_delay
from heliograph.partisan._protocol.config import ProtocolConfig
from heliograph.partisan._protocol.effects import ChannelDown, ChannelUp, Effect, PeerDown, PeerUp
from heliograph.partisan.wire import Atom, ListenAddr, Message, NodeSpec
from heliograph.partisan.wire._messages import UNDEFINED

UNEXPECTED_REASONS: Final = frozenset({"closed", "failure", "timeout"})
"""Close reasons that indicate an unexpected disconnection."""
_MAX_RECORDED_DOWNS: Final = 64
"""Maximum number of disconnection times recorded per peer."""
ADDRESSES: Final = 8
"""Maximum number of addresses tried per overlay peer."""
_MAX_OUTBOX_SIZE: Final = 64  # per peer; the oldest message is dropped


class Reachability(Enum):
    """Whether this node can send to a peer. Only `Peer` changes it.

    | from                    | event                                   | to          |
    | ----------------------- | --------------------------------------- | ----------- |
    | EXPECTED or UNREACHABLE | a handshake completes                   | CONNECTED   |
    | EXPECTED                | a dial to one of its addresses fails    | UNREACHABLE |
    | CONNECTED               | the last connection closes              | UNREACHABLE |
    | UNREACHABLE             | the peer connects, restarts or moves    | EXPECTED    |
    | UNREACHABLE             | an overlay asks for a connection to it  | EXPECTED    |
    """

    EXPECTED = auto()
    """The peer is new or has returned, so messages and responses wait for the connection."""
    CONNECTED = auto()
    UNREACHABLE = auto()


class MergeState(Enum):
    """What a full mesh does with the member set in a peer's next handshake."""

    JOINING = auto()
    """Merge it and gossip, even if it lists this node as removed, because a join is waiting."""
    OUTDATED = auto()
    """Merge it and gossip, because either side may have missed changes."""
    CURRENT = auto()
    """Nothing, because gossip keeps both sides up to date."""


@dataclass(slots=True, eq=False, repr=False)
class Peer:
    """One peer, and this node's connections to it."""

    spec: NodeSpec
    """The peer's own spec or, for a pending contact, just its name and addresses."""
    config: ProtocolConfig
    addresses: tuple[ListenAddr, ...] = field(init=False)
    reachability: Reachability = field(default=Reachability.EXPECTED, init=False)
    merge_state: MergeState = field(default=MergeState.OUTDATED, init=False)
    slots: dict[Atom, list[int]] = field(default_factory=dict, init=False)
    """The open connections of each channel, in slot order. A new connection takes the first free
    slot, so that the others keep theirs."""
    dialling: dict[int, tuple[Atom, ListenAddr]] = field(default_factory=dict, init=False)
    """Pending dials, with their channel and address."""
    backlog: deque[Message] = field(init=False)
    """Gossip that is queued until there is a connection. A newer state replaces the oldest."""
    responses: list[Message] = field(default_factory=list, init=False)
    """Responses that are queued until there is a connection."""
    downs: deque[int] = field(default_factory=lambda: deque(maxlen=_MAX_RECORDED_DOWNS), init=False)
    """Times of recent unexpected disconnections."""
    absent_since: int | None = field(default=None, init=False)
    """When a gossip round first found the peer disconnected, or None if it is connected."""
    retry_at: int = field(default=0, init=False)
    """When the reconnect backoff expires, in nanoseconds."""
    up: bool = field(default=False, init=False)
    """Whether `PeerUp` was emitted since the peer was last down."""
    is_down: bool = field(default=False, init=False)
    """Whether the peer is disconnected unexpectedly, rather than evicted or leaving."""
    has_closed_incoming: bool = field(default=False, init=False)
    """Whether a connection from the peer has closed while this node has stayed connected to it."""
    _address: ListenAddr | None = field(default=None, init=False)
    _failures: int = field(default=0, init=False)
    _full: set[Atom] = field(default_factory=set, init=False)
    """Channels for which `ChannelUp` was emitted."""
    _slot_of: dict[int, int] = field(default_factory=dict, init=False)
    """The slot of each connection within its channel."""

    def __post_init__(self) -> None:
        self.addresses = self.spec.listen_addrs
        self.backlog = deque(maxlen=self.config.gossip_backlog)

    @property
    def name(self) -> Atom:
        """The peer's node name."""
        return self.spec.name

    @property
    def connected(self) -> bool:
        """Whether any connection is open."""
        return bool(self.slots)

    @property
    def is_fully_connected(self) -> bool:
        """Whether every channel has all of its connections."""
        return all(
            len(self.slots.get(channel, ())) >= self.parallelism(channel)
            for channel in self.channels()
        )

    @property
    def is_expected(self) -> bool:
        """Whether a connection is about to open, so that senders should wait for it."""
        return self.reachability is Reachability.EXPECTED and bool(self.addresses)

    @property
    def is_joining(self) -> bool:
        """Whether a join through this peer is in progress."""
        return self.merge_state is MergeState.JOINING

    @property
    def patience(self) -> int:
        """Multiplier for the handshake timeout, which only grows once every address has failed."""
        return handshake_timeout_factor(self._failures // max(1, len(self.addresses)))

    def expect(self) -> None:
        """Record that a disconnected peer is running again."""
        if self.reachability is Reachability.UNREACHABLE:
            self.reachability = Reachability.EXPECTED

    def start_join(self, addresses: tuple[ListenAddr, ...]) -> None:
        """Record that this node is joining through the peer, at these addresses."""
        self.addresses = addresses
        self.merge_state = MergeState.JOINING

    def end_join(self) -> None:
        """Record that no join waits for the peer any longer."""
        if self.is_joining:
            self.merge_state = MergeState.OUTDATED

    def require_merge(self) -> None:
        """Have the next handshake exchange member sets."""
        if not self.is_joining:
            self.merge_state = MergeState.OUTDATED

    def skip_merge(self) -> None:
        """Leave it to gossip to exchange member sets."""
        if not self.is_joining:
            self.merge_state = MergeState.CURRENT

    def became(self, spec: NodeSpec) -> None:
        """Replace the spec after the peer has restarted, and reset the preferred address."""
        self.spec = spec
        self._address = None

    def parallelism(self, channel: Atom) -> int:
        """Return the number of connections for a channel, or 0 if the peer doesn't declare it."""
        declared = self.spec.channel(channel)
        if declared is None:
            return 1 if channel == UNDEFINED else 0
        wanted = 1 if declared.parallelism is None else declared.parallelism
        return min(wanted, self.config.parallelism_limit)

    def channels(self) -> list[Atom]:
        """Return the names of its channels; the default one is always among them."""
        names = [channel.name for channel in self.spec.channels]
        return names if UNDEFINED in names else [UNDEFINED, *names]

    def missing(self) -> list[Atom]:
        """Return the channels that need another connection."""
        if not self.addresses:
            return []
        if not self.slots:
            return [] if self.dialling else [UNDEFINED]
        pending_channels = [channel for channel, _ in self.dialling.values()]
        return [
            channel
            for channel in self.channels()
            if len(self.slots.get(channel, ())) + pending_channels.count(channel)
            < self.parallelism(channel)
        ]

    def address(self) -> ListenAddr:
        """Return the address to dial: the last that worked, or otherwise the next in turn."""
        return self._address if self._address in self.addresses else self.addresses[0]

    def dial(self, connection: int, channel: Atom) -> ListenAddr:
        """Register a pending dial and return the address to use."""
        address = self.address()
        self.dialling[connection] = (channel, address)
        return address

    def failed(self, connection: int, now: int, random: Random) -> None:
        """Record a failed connection or dial: increase the backoff and rotate the address.

        Further failures during the same backoff period don't increase the backoff.
        """
        _, address = self.dialling.get(connection, (None, None))
        if address is not None and address == self.address():
            following = self.addresses.index(address) + 1
            self._address = self.addresses[following % len(self.addresses)]
        if now < self.retry_at:
            return
        downs = self.recent_downs(now)
        self.retry_at = now + reconnect_delay(self._failures, downs, self.config, random)
        self._failures += 1

    def opened(self, connection: int, channel: Atom) -> list[Effect]:
        """Register a connection whose handshake has completed."""
        _, self._address = self.dialling.pop(connection)
        self.reachability = Reachability.CONNECTED
        self.is_down = False
        self._failures = 0
        self.absent_since = None
        self.retry_at = 0
        connections = self.slots.setdefault(channel, [])
        used_slots = {self._slot_of[number] for number in connections}
        slot = next(index for index in count() if index not in used_slots)
        self._slot_of[connection] = slot
        connections.append(connection)
        connections.sort(key=self._slot_of.__getitem__)
        return self.check()

    def check(self) -> list[Effect]:
        """Return `ChannelUp` and `PeerUp` effects for whatever has become fully connected."""
        effects: list[Effect] = []
        for channel, connections in self.slots.items():
            parallelism = self.parallelism(channel)
            if channel not in self._full and 0 < parallelism <= len(connections):
                self._full.add(channel)
                effects.append(ChannelUp(self.name, channel, parallelism))
        if not self.up and self._full.issuperset(self.channels()):
            self.up = True
            effects.append(PeerUp(self.spec))
        return effects

    def recent_downs(self, now: int) -> int:
        """Return the number of unexpected disconnections within `flap_window`."""
        since = now - self.config.flap_window
        return sum(1 for down_at in self.downs if down_at > since)

    def lost(self, connection: int, channel: Atom, reason: str, now: int) -> list[Effect]:
        """Unregister a closed connection or a failed dial."""
        if connection in self.dialling:
            _, address = self.dialling.pop(connection)
            # A failure at a former address says nothing about the current incarnation.
            if not self.slots and address in self.addresses:
                self.reachability = Reachability.UNREACHABLE
                self.is_down |= reason in UNEXPECTED_REASONS
            return []
        connections = self.slots[channel]
        connections.remove(connection)
        del self._slot_of[connection]
        if connections:
            return []
        del self.slots[channel]
        self._full.discard(channel)
        effects: list[Effect] = [ChannelDown(self.name, channel, self.parallelism(channel), reason)]
        if not self.slots:
            self.up = False
            self.has_closed_incoming = False
            self.reachability = Reachability.UNREACHABLE
            self.require_merge()
            if reason in UNEXPECTED_REASONS:
                self.is_down = True
                self.downs.append(now)
            effects.append(PeerDown(self.spec, reason, self.recent_downs(now)))
        return effects


@dataclass(slots=True, eq=False, repr=False)
class Partner(Peer):
    """An overlay peer: either a neighbor or a node with a temporary connection.

    `overlay_core` describes its states.
    """

    neighbor: bool = field(default=False, init=False)
    outbox: deque[Message] = field(
        default_factory=lambda: deque(maxlen=_MAX_OUTBOX_SIZE), init=False
    )
    """Overlay messages that are queued until there is a connection."""
    pending_close_reason: str = field(default="", init=False)
    """The reason for disconnecting once the outbox is flushed, or empty to stay connected."""
    last_used_at: int = field(default=0, init=False)
    """When the overlay last sent it something, plus any time for which it asked to stay
    connected."""
    failed_address_count: int = field(default=0, init=False)
    """Number of consecutive addresses that failed."""
    retain_until: int = field(default=0, init=False)
    """Until when a former neighbor's unacknowledged messages are retained, or 0 if there are
    none."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.addresses: tuple[ListenAddr, ...] = self.spec.listen_addrs[:ADDRESSES]

    def channels(self) -> list[Atom]:
        """Return the channel names. A non-neighbor only uses the default channel."""
        return Peer.channels(self) if self.neighbor else [UNDEFINED]

    def check(self) -> list[Effect]:
        """Return `ChannelUp` and `PeerUp` effects, but only for a neighbor."""
        return Peer.check(self) if self.neighbor else []

    def lost(self, connection: int, channel: Atom, reason: str, now: int) -> list[Effect]:
        """Unregister a connection or dial. Only a neighbor produces effects."""
        effects = Peer.lost(self, connection, channel, reason, now)
        return effects if self.neighbor else []
