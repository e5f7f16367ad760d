# SPDX-License-Identifier: Apache-2.0
"""Markers in actors, message numbers and epochs that identify heliograph nodes to each other.

Some protocol fields are opaque to Erlang nodes. They store a membership state's actor without
reading it, echo an acknowledged message's clock unchanged, and only compare HyParView epochs for
order. Heliograph embeds its markers in these fields, so that Erlang nodes never receive an
unknown frame:

```text
actor, 20 bytes       "heliograph" | version | features | incarnation, 6 bytes | random, 2 bytes
number, 128 bits       0xB7, 8 bits | incarnation, 48 bits | stream, 24 bits | sequence, 48 bits
epoch, 112 bits        0xB7, 8 bits | milliseconds, 48 bits | incarnation, 48 bits | count, 8 bits
```

A custom overlay's state may have none of these fields. Its nodes append the actor to the tag in
their handshake instead.

The second-highest bit of the stream field marks a per-name stream, on which the receiver may
withhold acknowledgments while an inbox is full; see `streams_by_peer`. The highest bit has no
meaning, but nodes of 0.12.0 set it.

A node uses a new stream index for each refusal, so it eventually reuses them; see `stream_indexes`.

The incarnation is random on each start, so message numbers stay unique across restarts. Erlang
nodes count from 0 and never reach numbers this large.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from hashlib import blake2b
from typing import Final

from heliograph.erlang._terms import Atom, Term, exact

_MAGIC: Final = b"heliograph"
_ACTOR_VERSION: Final = 1
# Feature flag. All versions so far send and expect cumulative acknowledgments.
_CUMULATIVE_ACKS_FLAG: Final = 1
_ACTOR_LENGTH: Final = 20  # the size of the SHA-1 digest that Erlang Partisan uses

SEQUENCE_BITS: Final = 48
"""Width of the sequence field of a message number."""
SEQUENCE_MASK: Final = (1 << SEQUENCE_BITS) - 1
_STREAM_BITS: Final = 24
_INCARNATION_BITS: Final = 48
_MESSAGE_MARK: Final = 0xB7 << (SEQUENCE_BITS + _STREAM_BITS + _INCARNATION_BITS)
_MARK_SHIFT: Final = SEQUENCE_BITS + _STREAM_BITS + _INCARNATION_BITS
_EPOCH_MARK: Final = 0xB7
_REJOIN_COUNT_BITS: Final = 8
_PER_NAME_FLAG: Final = 1 << (_STREAM_BITS - 2)
MAX_STREAM_INDEX: Final = _PER_NAME_FLAG - 1


@dataclass(frozen=True, slots=True)
class Identity:
    """One incarnation of a node, which lasts from a start to the next shutdown.

    Attributes:
        incarnation: 48 random bits.
        actor: The 20 bytes that announce the incarnation to other heliograph nodes.
    """

    incarnation: int
    actor: bytes

    def stream(
        self,
        index: int,
        *,
        per_name: bool = False,
    ) -> int:
        """Return the base message number of a stream, to which sequence numbers are added.

        Args:
            index: The stream's index, from 1 to `MAX_STREAM_INDEX`.
            per_name: Whether this is a per-name stream.
        """
        if per_name:
            index |= _PER_NAME_FLAG
        return _MESSAGE_MARK | ((self.incarnation << _STREAM_BITS | index) << SEQUENCE_BITS)


def new_identity(random_bytes: Callable[[int], bytes]) -> Identity:
    """Generate the identity of a new incarnation.

    Args:
        random_bytes: Returns the requested number of random bytes.
    """
    run = random_bytes(_INCARNATION_BITS // 8)
    head = _MAGIC + bytes((_ACTOR_VERSION, _CUMULATIVE_ACKS_FLAG)) + run
    return Identity(int.from_bytes(run, "big"), head + random_bytes(_ACTOR_LENGTH - len(head)))


def read_actor(actor: object) -> int | None:
    """Return the incarnation in an actor, or None if it isn't from a heliograph node."""
    if not isinstance(actor, bytes) or len(actor) != _ACTOR_LENGTH:
        return None
    if not actor.startswith(_MAGIC) or not actor[len(_MAGIC) + 1] & _CUMULATIVE_ACKS_FLAG:
        return None
    start = len(_MAGIC) + 2
    return int.from_bytes(actor[start : start + _INCARNATION_BITS // 8], "big")


def mark_tag(tag: Atom, actor: bytes) -> Atom:
    """Return a handshake tag that also carries an actor."""
    return Atom(f"{tag}:{actor.hex()}")


def read_tag(tag: Atom) -> tuple[Atom, int | None]:
    """Split a handshake tag into the overlay's tag and the incarnation, if it has one."""
    overlay_tag, _, suffix = tag.rpartition(":")
    try:
        incarnation = read_actor(bytes.fromhex(suffix))
    except ValueError:
        incarnation = None
    if incarnation is None:
        return tag, None
    return Atom(overlay_tag), incarnation


def new_epoch(identity: Identity, milliseconds: int) -> int:
    """Return an epoch that identifies an incarnation and is greater than all previous ones.

    The low bits count how often the incarnation has left and rejoined a cluster.

    Args:
        identity: The incarnation.
        milliseconds: Its start time, in milliseconds since the Unix epoch.
    """
    head = _EPOCH_MARK << _INCARNATION_BITS | milliseconds
    return (head << _INCARNATION_BITS | identity.incarnation) << _REJOIN_COUNT_BITS


def read_epoch(epoch: object) -> int | None:
    """Return the incarnation in an epoch, or None if it isn't from a heliograph node."""
    if type(epoch) is not int:
        return None
    rest = epoch >> _REJOIN_COUNT_BITS
    if rest >> 2 * _INCARNATION_BITS != _EPOCH_MARK:
        return None
    return rest & ((1 << _INCARNATION_BITS) - 1)


def read_message_number(number: int) -> int:
    """Return the incarnation that assigned a message number, which must satisfy `is_heliograph`."""
    return number >> (SEQUENCE_BITS + _STREAM_BITS) & ((1 << _INCARNATION_BITS) - 1)


def is_heliograph(number: int) -> bool:
    """Return whether a message number was assigned by a heliograph node."""
    return number >> _MARK_SHIFT == _MESSAGE_MARK >> _MARK_SHIFT


def request_number(tag: Term) -> int:
    """Derive a request's number from its reply tag.

    A node cancels a request by sending this number in a `refused` frame. The number lacks the
    marker of a message number, so it matches no stream.
    """
    return int.from_bytes(blake2b(exact(tag), digest_size=8).digest(), "big")


def has_per_name_stream(number: int) -> bool:
    """Return whether the message belongs to a per-name stream."""
    return bool(number >> SEQUENCE_BITS & _PER_NAME_FLAG)


def read_stream_index(number: int) -> int:
    """Return the index of a message number's stream."""
    return number >> SEQUENCE_BITS & MAX_STREAM_INDEX


def stream_key(number: int) -> int:
    """Return the part of a message number that identifies its incarnation and stream."""
    return number >> SEQUENCE_BITS


def read_stream_key(key: int) -> int:
    """Return the incarnation in a `stream_key`."""
    return key >> _STREAM_BITS & ((1 << _INCARNATION_BITS) - 1)
