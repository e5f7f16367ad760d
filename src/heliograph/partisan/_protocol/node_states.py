# SPDX-License-Identifier: Apache-2.0
"""Inspects a peer's handshake state for its manager, incarnation and channel mismatches."""

from __future__ import annotations

from heliograph.erlang._terms import term_map
from heliograph.partisan._protocol.effects import Mismatched
from heliograph.partisan._protocol.heliograph_marks import read_actor, read_epoch
from heliograph.partisan.wire import Atom, ChannelSpec, NodeSpec, Term, TermMap

_MAX_MANAGER_NAME_LENGTH = 64  # limits a string that the peer controls
_MAX_CHANNEL_LIST_LENGTH = 255


def manager_of(state: Term) -> str:
    """Return the name of the manager or strategy that a state belongs to."""
    match state:
        case ("state", dict() | TermMap(), int()):
            return "hyparview"
        case (Atom() as kind, *_):
            # full_v1, scamp_v1, scamp_v2, or the tag of a custom overlay's state
            return str(kind)[:_MAX_MANAGER_NAME_LENGTH]
        case dict() | TermMap():
            return "list"
        case _:
            return "unknown"


def run_of(state: Term) -> int | None:
    """Return the heliograph incarnation in a state, or None if it has none."""
    match state:
        case ("state", _, epoch):
            return read_epoch(epoch)
        case ("full_v1" | "scamp_v1", actor, *_) | ("scamp_v2", _, actor, *_):
            return read_actor(actor)
        case dict() | TermMap():
            return next((run for key in state if (run := read_actor(key)) is not None), None)
        case _:
            return None


def announced(state: Term, actor: bytes) -> Term:
    """Add the heliograph marker to a state that has no field for it.

    Erlang Partisan's client-server and static managers send a set of nodes and ignore the sets
    that they receive, so an extra entry is harmless.
    """
    match state:
        case dict() | TermMap():
            return term_map([*state.items(), (actor, [])])
        case _:
            return state


def other_channels(own: NodeSpec, theirs: NodeSpec) -> list[Mismatched]:
    """Report the channels that are configured differently on the two nodes, or only on one.

    A mismatch doesn't prevent communication. The dialer opens as many connections as the peer
    declares, and messages for a channel that the peer lacks use the default channel.
    """
    names = sorted({channel.name for channel in (*own.channels, *theirs.channels)})
    local_channels: list[str] = []
    remote_channels: list[str] = []
    for name in names:
        local = _describe_channel(own.channel(name), name)
        remote = _describe_channel(theirs.channel(name), name)
        if local != remote:
            local_channels.append(local)
            remote_channels.append(remote)
    if not local_channels:
        return []
    local_text = ", ".join(local_channels)[:_MAX_CHANNEL_LIST_LENGTH]
    remote_text = ", ".join(remote_channels)[:_MAX_CHANNEL_LIST_LENGTH]
    return [Mismatched(theirs.name, "channels", local_text, remote_text)]


def _describe_channel(channel: ChannelSpec | None, name: Atom) -> str:
    if channel is None:
        return f"no {name}"
    count = 1 if channel.parallelism is None else channel.parallelism
    return f"{name}:{count}{' monotonic' if channel.monotonic else ''}"
