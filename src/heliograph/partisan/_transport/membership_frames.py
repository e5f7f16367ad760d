# SPDX-License-Identifier: Apache-2.0
"""A memoizing decoder for membership gossip, which only decodes the parts that are new.

The members of a full mesh repeatedly send each other the whole membership, which is almost always
unchanged or has one new entry. The member set is the last part of such a frame, and its entries
are contiguous, so the header, the whole set and each entry can be cached by their bytes. All nodes
of a process share the caches, whose limits count those bytes.

Erlang nodes may encode the same terms differently. Their frames then use the regular decoder.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import Final

from heliograph.erlang._limits import DEFAULT_LIMITS
from heliograph.partisan._protocol.membership import MembershipState, OrSet, Tokens
from heliograph.partisan.errors import DecodeError, StateError
from heliograph.partisan.wire import Atom, NodeSpec, decode
from heliograph.partisan.wire._messages import Gossip, State, parse

FRAMES: Final = (
    b"\x83h\x03w\x05state",
    b"\x83h\x03w\x0fforward_messagew'partisan_pluggable_peer_service_managerh\x02w\x13membership",
)
"""The prefixes of frames that contain the membership."""
_SET: Final = b"h\x02w\x0bstate_orsetl"  # then the number of entries, the entries, and `_END`
_ENTRY: Final = b"h\x02t\0\0\0"  # a tuple whose first element is a map
_END: Final = b"j"
_COUNT_BYTES: Final = 4
_SET_PLACEHOLDER: Final = b"a\0"  # the integer 0, which replaces the set to decode the header
_MAX_CACHED_HEAD_BYTES: Final = 1024 * 1024
_MAX_CACHED_SET_BYTES: Final = 16 * 1024 * 1024
# Each change of the membership makes the earlier sets obsolete, so only a few are worth retaining.
_MAX_CACHED_SETS: Final = 16
# An entry takes about 300 bytes, and 70 more for each extra channel. At `MAX_ENTRIES`, this holds
# about as many channels as the limit on a frame's elements allows.
_MAX_CACHED_ENTRY_BYTES: Final = 32 * 1024 * 1024


class _Cache[T](dict[bytes, T]):
    """Decodes missing keys on lookup, and starts over when the next one would exceed a limit.

    The newest key is always retained, even if it alone exceeds `max_bytes`.
    """

    def __init__(self, parse: Callable[[bytes], T], max_bytes: int, max_keys: float = inf) -> None:
        self._parse = parse
        self._max_bytes = max_bytes
        self._max_keys = max_keys
        self._cached_bytes = 0

    def __missing__(self, data: bytes) -> T:
        value = self._parse(data)
        if self._cached_bytes + len(data) > self._max_bytes or len(self) >= self._max_keys:
            self.clear()
            self._cached_bytes = 0
        self[data] = value
        self._cached_bytes += len(data)
        return value


def membership(frame: bytes) -> State | Gossip | None:
    """Decode a membership frame, or return None if it needs the regular decoder."""
    set_offset = frame.find(_SET)
    if set_offset < 0:
        return None
    try:
        message, actor = _heads[frame[:set_offset]]
        return replace(message, state=MembershipState(actor, _sets[frame[set_offset:]]))
    except DecodeError, StateError:
        return None


def _decode_head(data: bytes) -> tuple[State | Gossip, bytes]:
    """Decode the part that precedes the set, and return the message and the sender's actor ID.

    Raises:
        DecodeError: The frame is not a full-mesh membership message.
    """
    message = parse(decode(data + _SET_PLACEHOLDER))
    if isinstance(message, State | Gossip):
        match message.state:
            case ("full_v1", bytes(actor), 0):
                return message, actor
    raise DecodeError("not a full-mesh membership state", 0)


def _decode_members(data: bytes) -> OrSet:
    """Decode a member set.

    Raises:
        DecodeError: The set doesn't use heliograph's encoding, or has too many elements.
        StateError: An entry is invalid.
    """
    entries_offset = len(_SET) + _COUNT_BYTES
    count = int.from_bytes(data[len(_SET) : entries_offset])
    leading_bytes, *entries = data[entries_offset : -len(_END)].split(_ENTRY)
    # Each entry must decode as a complete term, so the split is correct if the count matches.
    if leading_bytes or len(entries) != count or not data.endswith(_END):
        raise DecodeError("not a member set in heliograph's encoding", 0)
    # Decoding entries separately would evade the limit on elements, which take at least a byte.
    if sum(len(entry) for entry in entries if entry not in _entries) > DEFAULT_LIMITS.elements:
        decode(b"\x83" + data)
    members: dict[NodeSpec, Tokens] = {}
    for entry in entries:
        spec, tokens = _entries[entry]
        if spec in members:
            raise DecodeError("duplicate entry", 0)
        members[spec] = tokens
    return OrSet(members)


def _decode_entry(data: bytes) -> tuple[NodeSpec, Tokens]:
    singleton = OrSet.parse((Atom("state_orset"), [decode(b"\x83" + _ENTRY + data)]))
    return next(singleton.entries())


_heads: Final = _Cache(_decode_head, _MAX_CACHED_HEAD_BYTES)
_sets: Final = _Cache(_decode_members, _MAX_CACHED_SET_BYTES, _MAX_CACHED_SETS)
_entries: Final = _Cache(_decode_entry, _MAX_CACHED_ENTRY_BYTES)
