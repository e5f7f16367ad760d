# SPDX-License-Identifier: Apache-2.0
"""Full-mesh membership: every node gossips the member set and connects to all members.

There is no join message: a new node merges the state from the handshake, and gossips the result.

*   The full state is gossiped to all members periodically, after a handshake with a previously
    disconnected node, when a peer's state differs from the local one, and on leaving. Gossip uses
    the `partisan_membership` channel, or the default channel until that is open.
*   When a node leaves, its connections are closed in both directions.
*   A node that was removed resets to a single-node cluster, as in Erlang Partisan. It ignores
    gossip from nodes that only know it as removed, because it would otherwise count them as
    members while they don't count it.
*   That single-node cluster keeps the tombstones of the node's own former tokens. A member that
    missed the departure sees them when it reconnects, and removes the node instead of merging its
    new token. A restarted node has no such tombstones, so it is merged.
*   An Erlang node may connect to a node that has left and gossip the state it receives, which
    would make that node a member again. For a while after leaving, a node therefore sends Erlang
    nodes a state that excludes itself.
*   Two entries with one name mean that a node restarted with a different address or different
    channels. A node removes its own old entries, and those of a peer that gossips a newer spec.
    If the cluster has Erlang nodes, all entries stay, and the spec in the node's own gossip is
    authoritative.
*   A restarted peer leaves stale connections behind, which are closed as soon as its new
    incarnation connects. If the old incarnation is still alive, two processes share a name. The
    old one finds that out from the state it receives when it reconnects.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import ClassVar, Final
lazy from random import Random

from heliograph.partisan._protocol import inputs
from heliograph.partisan._protocol.base_core import MEMBERSHIP, RETRANSMIT, BaseCore
from heliograph.partisan._protocol.config import ProtocolConfig
from heliograph.partisan._protocol.connection import Connection, Phase
from heliograph.partisan._protocol.effects import (
    CancelTimer,
    Connected,
    Effect,
    Forgotten,
    LeftCluster,
    MembershipFull,
    Mismatched,
    PeerJoined,
    PeerLeft,
    Persist,
    SetTimer,
    Write,
)
from heliograph.partisan._protocol.heliograph_marks import read_actor
from heliograph.partisan._protocol.inputs import TimerKey
from heliograph.partisan._protocol.membership import (
    EMPTY_SET,
    MembershipState,
    OrSet,
    exceeds_limits,
)
from heliograph.partisan._protocol.node_states import manager_of, other_channels
from heliograph.partisan._protocol.peers import MergeState, Peer
from heliograph.partisan.errors import StateError, UnknownNodeError
from heliograph.partisan.wire import Atom, NodeSpec, Term
from heliograph.partisan.wire._messages import UNDEFINED, Gossip, Message

__all__ = [
    "MEMBERSHIP",
    "Mesh",
]

_MANAGER: Final = "full_v1"  # the tag of a full-mesh state
_GOSSIP_TIMER: Final = TimerKey("gossip")
_TOKEN_LENGTH: Final = 20  # as in Erlang Partisan


class Mesh(BaseCore):
    """Full-mesh membership. This is the base class of `NodeCore`.

    Args:
        spec: The node's own spec.
        config: Timing and limits.
        random: Generates tokens, references and backoff jitter.
        state: The state from the last `Persist` effect. None starts a single-node cluster.
        system_offset: Unix time in nanoseconds at which `now` is 0.
        parse: Parses a membership state. It may cache its results.

    Raises:
        StateError: `state` is invalid.

    Attributes:
        members: The member set.
        statistics: Counters.
        detecting: The failure detector, or None if it is disabled.
    """

    whole: ClassVar[bool] = True

    def __init__(
        self,
        spec: NodeSpec,
        *,
        config: ProtocolConfig | None = None,
        random: Random,
        state: Term = None,
        system_offset: int = 0,
        parse: Callable[[Term], MembershipState] | None = None,
    ) -> None:
        super().__init__(spec, config, random, system_offset)
        self.trees.can_push_to_all = self._can_push_to_all
        self._parse = self._parse_state if parse is None else parse
        self.members: OrSet = EMPTY_SET if state is None else self._parse(state).members
        # The Erlang nodes of the previous cluster. Each expires some time after it first connects.
        self._former_members: dict[Atom, int | None] = {}
        self._former_state: Term = None  # the handshake state for those nodes
        self._state_term: Term = None
        self.members = self._with_self(self.members)

    def state(self) -> Term:
        """Return the membership state in wire format."""
        if self._state_term is None:
            self._state_term = MembershipState(self.identity.actor, self.members).term()
        return self._state_term

    def state_for(self, peer: Atom | None, now: int) -> Term:
        """Return the handshake state for a specific peer that has connected to this node."""
        if peer is None or peer in self.peers or peer not in self._former_members:
            return self.state()
        expires_at = self._former_members[peer]
        if expires_at is None:
            self._former_members[peer] = now + self.config.gossip_interval
        elif now > expires_at:  # the peer knows that this node left, so this is a new join
            del self._former_members[peer]
            return self.state()
        return self._former_state

    def specs(self) -> list[NodeSpec]:
        """Return the known members of the cluster, including this node."""
        return list(self.members)

    def is_member(self, name: Atom) -> bool:
        """Return whether `name` is a known member of the cluster."""
        return bool(self.members.named(name))

    def joined(self, name: Atom) -> bool:
        """Return whether the join through the contact node `name` has completed."""
        peer = self.peers.get(name)
        return peer is not None and peer.connected and not peer.is_joining and self.is_member(name)

    def is_connecting_back(self) -> bool:
        """Also return True for a new node that has this node's state, but has yet to gossip."""
        return super().is_connecting_back() or any(
            connection.phase is Phase.READY and connection.peer not in self.peers
            for connection in self.connections.values()
        )

    def _can_push_to_all(self) -> bool:
        """Return whether all peers are connected, and none runs Erlang, which needs a tree."""
        return all(self.route(name, UNDEFINED) and self.is_heliograph(name) for name in self.peers)

    # --- inputs ---

    def _start(self, now: int) -> list[Effect]:
        return [
            SetTimer(_GOSSIP_TIMER, now + self.config.gossip_interval),
            SetTimer(RETRANSMIT, now + self.config.delivery.retransmit_interval),
            Persist(self.state()),
            *self._adopt(self.members, now),
            *self._connect_all(now),
            *([] if self.detecting is None else self.detecting.start(now)),
        ]

    def _stop(self, now: int) -> list[Effect]:
        return [
            CancelTimer(_GOSSIP_TIMER),
            CancelTimer(RETRANSMIT),
            *([] if self.detecting is None else self.detecting.stop()),
            *self.hang_up(list(self.connections.values()), "shutdown", now),
        ]

    def _join(self, join: inputs.Join, now: int) -> list[Effect]:
        if join.name == self.name:
            return []
        peer = self.peers.get(join.name)
        if peer is None:
            contact = NodeSpec(join.name, join.listen_addrs, self.spec.channels)
            peer = self.peers[join.name] = Peer(contact, self.config)
        elif peer.connected:
            return []
        has_moved = peer.addresses != join.listen_addrs
        peer.start_join(join.listen_addrs)
        effects = self._redial_now(peer, now, now) if has_moved else []
        peer.retry_at = now
        return [*effects, *self._connect(peer, now)]

    def _abandon_join(self, name: Atom, now: int) -> list[Effect]:
        if name not in self.peers:
            return []
        self.peers[name].end_join()
        # This discards a contact that is not a member, and restores the addresses of one that is.
        return self._adopt(self.members, now)

    def _leave(self, name: Atom, now: int) -> list[Effect]:
        members = self.members
        for spec in members.named(name):
            members = members.remove(spec)
        if name == self.name:
            return [*self._gossip(members), *self._reset_membership(now, removed=False)]
        peer = self.peers.get(name)
        if peer is None:
            raise UnknownNodeError(f"{name} is not a member, so it cannot be removed")
        peer.end_join()
        if members is self.members:  # only a pending contact
            return self._remove_peer(peer, now)
        # Gossip first, so that the removed node also learns of its removal.
        return [*self._gossip(members), *self._adopt(members, now)]

    def _on_timer(self, key: TimerKey, now: int) -> list[Effect]:
        if key != _GOSSIP_TIMER:
            return super()._on_timer(key, now)
        next_timer = SetTimer(key, now + self.config.gossip_interval)
        removals = self._remove_unreachable(now)
        return [next_timer, *removals, *self._connect_all(now), *self._gossip(self.members)]

    def _remove_unreachable(self, now: int) -> list[Effect]:
        """Remove members that stay unreachable, such as containers that were replaced."""
        limit = self.config.forget_after
        if limit is None:
            return []
        effects: list[Effect] = []
        for peer in list(self.peers.values()):
            if peer.connected or peer.is_joining:  # a join has its own deadline
                continue
            if peer.absent_since is None:
                peer.absent_since = now
            elif now - peer.absent_since >= limit:
                effects += self._leave(peer.name, now)
        return effects

    def _on_message(self, connection: Connection, message: Message, now: int) -> list[Effect]:
        if isinstance(message, Gossip):
            return self._on_gossip(connection, message, now)
        return super()._on_message(connection, message, now)

    # --- membership ---

    def _on_established(self, connection: Connection, now: int) -> list[Effect]:
        name = connection.peer
        channel = connection.channel
        assert name is not None
        assert channel is not None
        connected = Connected(connection.number, name, channel, connection.dialled)
        if not connection.dialled:
            return [connected, *self._on_peer_returned(name, now)]
        peer = self.peers[name]
        limits = self.config.max_members, self.config.max_tokens
        if peer.is_joining and exceeds_limits(self.members, connection.state, *limits):
            return [MembershipFull(name), *connection.hangup("protocol_error")]
        try:
            state = self._parse(connection.state)
        except StateError:
            peer_manager = manager_of(connection.state)
            if peer_manager not in {_MANAGER, "unknown"}:
                mismatch = Mismatched(name, "manager", _MANAGER, peer_manager)
                return [mismatch, *connection.hangup("protocol_error")]
            self.statistics.malformed += 1
            return connection.hangup("protocol_error")
        if not peer.is_joining and self._has_left(peer, state.members):
            return self._leave(name, now)
        incarnation = read_actor(state.actor)
        effects = self._close_stale_connections(peer, incarnation, now)
        announcement = self._meet_incarnation(name, incarnation)
        was_connected = peer.connected
        effects += [*announcement, connected, *peer.opened(connection.number, channel)]
        is_first_of_channel = self._reroute(name, channel) == 1
        if not was_connected:
            effects += self.trees.reached(name, now)
        members = self.members.merge(state.members)
        if self.spec not in members and not peer.is_joining:
            return [*effects, *self._on_removed(members, now)]
        if peer.merge_state is not MergeState.CURRENT:
            effects += self._join_with(peer, state.members, connection.number, now)
        if name in self.peers:
            effects += self._connect(peer, now)
            effects += self._flush_backlog(peer)
            if announcement:
                effects += self._resend(name, None, now)
            elif is_first_of_channel:
                effects += self._resend(name, channel, now)
        return effects

    def _has_left(self, peer: Peer, peer_members: OrSet) -> bool:
        """Return whether a member has revoked its known tokens, and has not rejoined since."""
        return not peer_members.tokens(self.spec) and all(
            peer_members.tokens(spec).get(token) is False
            for spec in self.members.named(peer.name)
            for token, is_active in self.members.tokens(spec).items()
            if is_active
        )

    def _close_stale_connections(self, peer: Peer, run: int | None, now: int) -> list[Effect]:
        """Close connections in both directions with a previous incarnation of a peer."""
        former = self.delivery.incarnation_of(peer.name)
        effects = super()._close_stale_connections(peer, run, now)
        if run is None or former in {None, run}:
            return effects
        stale_connections = [
            connection
            for connection in self.connections.values()
            if connection.peer == peer.name and connection.run == former
        ]
        effects += self.hang_up(stale_connections, "failure", now)
        peer.expect()
        return effects

    def _on_peer_returned(self, name: Atom, now: int) -> list[Effect]:
        """Skip the backoff for a peer that has just connected to this node."""
        peer = self.peers.get(name)
        if peer is None or peer.connected or self.config.flap_damping:
            return []
        # The first dials to a new peer may be slow because many nodes start at once.
        before = 0 if peer.is_expected else now - self.config.connection_interval
        return [*self._redial_now(peer, before, now), *self._connect(peer, now)]

    def _redial_now(self, peer: Peer, before: int, now: int) -> list[Effect]:
        """Reset the backoff of a peer that has returned, so that it is dialed immediately.

        Pending dials that started by the time `before` are canceled. They target an old address
        or a host that was down, and would delay the next attempt by seconds.
        """
        dials = [self.connections[number] for number in peer.dialling]
        outdated = [dial for dial in dials if dial.phase is Phase.DIALLING and dial.began <= before]
        effects = self.hang_up(outdated, "failure", now)
        if outdated:
            peer.require_merge()
        peer.expect()
        if not peer.dialling:
            peer.retry_at = now
        return effects

    def _parse_state(self, state: Term | MembershipState) -> MembershipState:
        config = self.config
        if isinstance(state, MembershipState):  # already parsed by the driver
            if not state.members.fits(config.max_members, config.max_tokens):
                raise StateError("too many entries, or tokens of one", None)
            return state
        return MembershipState.parse(state, entries=config.max_members, tokens=config.max_tokens)

    def _new_token(self) -> bytes:
        return self.random.randbytes(_TOKEN_LENGTH)

    def _with_self(self, members: OrSet) -> OrSet:
        """Return the set with this node's current spec and without its old entries."""
        if self.spec not in members:
            members = members.add(self.spec, self._new_token())
        return self._without_former(members, self.spec)

    def _without_former(self, members: OrSet, spec: NodeSpec) -> OrSet:
        """Return the set without the old entries of the node whose current spec is `spec`.

        Nothing is removed if the cluster has Erlang nodes. They identify a node by the spec that
        it first connected with, and repeatedly report it as down once that spec is removed.
        """
        if members.named(spec.name) == [spec]:
            return members
        others = {member.name for member in members} - {self.name, spec.name}
        if spec.name == self.name:
            only_heliograph = all(map(self.is_heliograph, others))
        else:
            only_heliograph = not any(map(self.is_erlang, others | {spec.name}))
        return members.without_former(spec) if spec in members and only_heliograph else members

    def _join_with(self, peer: Peer, peer_members: OrSet, number: int, now: int) -> list[Effect]:
        """Merge the state of a peer that was not connected before."""
        members = self._with_self(self.members.merge(peer_members))
        if peer.is_joining and not members.named(peer.name):
            # The peer doesn't know that it was removed from this cluster. On receiving this state,
            # it resets and closes the connection, so the next join attempt can succeed.
            reply = Write(number, Gossip(self.spec, self._state_of(members)))
            return [*self._adopt(members, now), reply]
        peer.end_join()
        peer.skip_merge()
        previous_peers = set(self.peers)
        effects = [*self._adopt(members, now), *self._gossip(self.members)]
        for name, other in self.peers.items():
            if name not in previous_peers:
                # These members learn about this node from the peer. They are dialed on the next
                # pass, which the peer's gossip triggers.
                other.skip_merge()
                dial_at = now + self.config.connection_interval
                effects.append(SetTimer(TimerKey("connect", name), dial_at))
        return effects

    def _on_gossip(self, connection: Connection, gossip: Gossip, now: int) -> list[Effect]:
        try:
            state = self._parse(gossip.state)
        except StateError:
            self.statistics.malformed += 1
            return []
        sender = gossip.sender
        peer_members = state.members
        connection.run = read_actor(state.actor)
        effects: list[Effect] = []
        peer = self.peers.get(sender.name)
        members = self.members.merge(peer_members)
        if sender in peer_members and sender not in members and members.named(sender.name):
            # Another process has taken the sender's name. It learns that when it reconnects.
            return self.hang_up([connection], "leave", now)
        if peer is not None:
            effects += self._close_stale_connections(peer, connection.run, now)
        elif self._is_stale_state(peer_members):
            self.statistics.stale_gossip += 1
            return []
        if self.spec not in members:
            return [*effects, *self._on_removed(members, now)]
        members = self._without_former(self._without_former(members, sender), self.spec)
        if peer is not None and peer.spec != sender and sender in members:
            peer.became(sender)
        if peer_members == self.members == members:
            return [*effects, *self._dial_missing(now)]
        # In a cluster with Erlang nodes, two processes with the same name both remain members. The
        # first gossip after a restart is no such conflict: it lists this node's former entries.
        if sender.name in self._joined:
            added = [spec for spec in members if spec not in self.members]
            effects += self._report_name_conflicts(added)
        effects += self._adopt(members, now)
        if not members.named(sender.name):
            # The sender doesn't know that it was removed. It will get this node's state when it
            # reconnects.
            sender_connections = [
                connection
                for connection in self.connections.values()
                if connection.peer == sender.name
            ]
            effects += self.hang_up(sender_connections, "leave", now)
        return [*effects, *self._dial_missing(now), *self._gossip(members)]

    def _dial_missing(self, now: int) -> list[Effect]:
        """Dial the missing members. New ones receive this node's state once they connect."""
        for peer in self.peers.values():
            if peer.connected or peer.dialling:
                peer.skip_merge()
            else:
                peer.require_merge()
        missing = [peer for peer in self.peers.values() if not peer.up]
        return [effect for peer in missing for effect in self._connect(peer, now)]

    def _is_stale_state(self, peer_members: OrSet) -> bool:
        """Return whether a set only contains entries for this node from before it left."""
        known_tokens = peer_members.tokens(self.spec)
        if not known_tokens or self.spec in peer_members:
            return False
        own_tokens = self.members.tokens(self.spec)
        return not any(
            is_active and token in known_tokens for token, is_active in own_tokens.items()
        )

    def _adopt(self, members: OrSet, now: int) -> list[Effect]:
        """Adopt a membership: report joined and departed members, and disconnect the departed."""
        effects: list[Effect] = []
        if members != self.members:
            self.members = members
            self._state_term = None
            effects.append(Persist(self.state()))
        specs_by_name: dict[Atom, list[NodeSpec]] = {}
        for spec in members:
            if spec.name != self.name:
                specs_by_name.setdefault(spec.name, []).append(spec)
        for name, specs in specs_by_name.items():
            effects += self._update_peer(name, specs, now)
        for peer in list(self.peers.values()):
            if peer.name not in specs_by_name and not peer.is_joining:
                effects += self._remove_peer(peer, now)
        return effects

    def _update_peer(self, name: Atom, specs: list[NodeSpec], now: int) -> list[Effect]:
        """Create or update the record of a member, given its entries in the member set."""
        peer = self.peers.get(name)
        if peer is None:
            peer = self.peers[name] = Peer(specs[-1], self.config)
        if peer.spec not in specs:
            peer.spec = specs[-1]
        addresses = [address for spec in (peer.spec, *specs) for address in spec.listen_addrs]
        if peer.is_joining:  # try the addresses from the join request first
            addresses = [*peer.addresses, *addresses]
        has_moved = tuple(addresses[:1]) != peer.addresses[:1]
        peer.addresses = tuple(dict.fromkeys(addresses))
        effects: list[Effect] = []
        if has_moved and not peer.connected:
            effects += self._redial_now(peer, now, now)
            effects.append(SetTimer(TimerKey("connect", name), peer.retry_at))
        if name not in self._joined:
            self._joined[name] = peer.spec
            effects.append(PeerJoined(peer.spec))
            effects += other_channels(self.spec, peer.spec)
        return effects + peer.check()

    def _remove_peer(self, peer: Peer, now: int, *, remains: bool = False) -> list[Effect]:
        """Discard a peer that is no longer a member, or whose join was canceled."""
        name = peer.name
        peer_connections = [
            connection for connection in self.connections.values() if connection.peer == name
        ]
        effects = self.hang_up(peer_connections, "leave", now)
        del self.peers[name]
        effects.append(CancelTimer(TimerKey("connect", name)))
        effects += self._drop_undelivered(peer)
        spec = self._joined.pop(name, None)
        # A node that never became a member gets no `PeerLeft` event.
        return [*effects, Forgotten(name) if spec is None else PeerLeft(spec, remains)]

    def _on_removed(self, members: OrSet, now: int) -> list[Effect]:
        """Reset after being removed from the cluster, and report any name conflict."""
        # Any former member can report the removal while the application joins through another.
        pending_joins = [
            inputs.Join(peer.name, peer.addresses)
            for peer in self.peers.values()
            if peer.is_joining
        ]
        effects = self._report_name_conflicts(members)
        effects += self._reset_membership(now, removed=True)
        for join in pending_joins:
            effects += self._join(join, now)
        return effects

    def _report_name_conflicts(self, specs: Iterable[NodeSpec]) -> list[Effect]:
        """Report other processes that have joined under this node's name."""
        return [
            Mismatched(self.name, "name", _format_addresses(self.spec), _format_addresses(spec))
            for spec in specs
            # An entry with this node's own addresses is from a previous incarnation.
            if spec.name == self.name and spec.listen_addrs != self.spec.listen_addrs
        ]

    def _reset_membership(self, now: int, *, removed: bool) -> list[Effect]:
        """Leave the current cluster and become a single-node cluster."""
        effects: list[Effect] = []
        left = self.members
        for spec in left.named(self.name):
            left = left.remove(spec)
        self._former_state = MembershipState(self.identity.actor, left).term()
        self._former_members = {name: None for name in self.peers if self.is_erlang(name)}
        for peer in list(self.peers.values()):
            effects += self._remove_peer(peer, now, remains=True)
        effects += self.hang_up(list(self.connections.values()), "leave", now)
        self.members = self._with_self(OrSet({self.spec: left.tokens(self.spec)}))
        self._state_term = None
        return [*effects, Persist(self.state()), LeftCluster(removed)]

    def _gossip(self, members: OrSet) -> list[Effect]:
        """Gossip a member set to all members that are connected or being dialed.

        Unreachable members are skipped, because they get the current state in their next
        handshake.
        """
        message = Gossip(self.spec, self._state_of(members))
        effects: list[Effect] = []
        for name in self._joined:
            peer = self.peers[name]
            if peer.connected or peer.dialling:
                peer.backlog.append(message)
                effects += self._flush_backlog(peer)
        return effects

    def _state_of(self, members: OrSet) -> Term:
        if members is self.members:
            return self.state()
        return MembershipState(self.identity.actor, members).term()


def _format_addresses(spec: NodeSpec) -> str:
    return ", ".join(map(str, spec.listen_addrs))
