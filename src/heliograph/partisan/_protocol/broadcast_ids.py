# SPDX-License-Identifier: Apache-2.0
"""The message IDs of topics, which carry sequence numbers and trace context.

Erlang nodes treat an ID as opaque and forward it unchanged. Everything that gap detection and
tracing need is therefore part of the ID, and the payload stays as it is:

```text
message   "hgm" | incarnation, 6 bytes | began | sequence | sent | previous | trace context
evicted   "hge" | the same fields
position  "hgp" | the same fields
default   "hgd" | the same fields
range     "hgs" | the same fields; `sequence` to `previous` were read out of order
returned  "hg<" | a position, a default or a range, which a neighbor hands to the replacement
request   "hgr" | incarnation, 6 bytes | began | first | last | since
```

Numbers have 8 bytes, and times are nanoseconds since the Unix epoch. The incarnation and `began`
identify a stream: the messages of one sender on one topic.

No message has an ID of the other kinds, so other nodes ignore them. An `evicted` ID is announced
to a neighbor that was disconnected when the message was sent, if the message is no longer cached. A
`request` ID is grafted to make a neighbor announce a range of messages. An exiting node sends
`position`, `default` and `range` IDs in `ignored_i_have` messages; see `read_positions`.

A node that knows of a message but hasn't received it announces a hint: the message's ID with `?` as
its trace context. The real ID would make a neighbor that has the message stop announcing it.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from heliograph.partisan.wire import Term

MESSAGE: Final = b"hgm"
EVICTED: Final = b"hge"
POSITION: Final = b"hgp"
DEFAULT_POSITION: Final = b"hgd"
READ_RANGE: Final = b"hgs"
RETURNED: Final = b"hg<"
_REQUEST: Final = b"hgr"
_LAYOUT: Final = Struct(">3s6sqqqq")
MAX_CONTEXT_BYTES: Final = 512
"""Maximum size of the trace context, which is repeated in every announcement of a message."""


class Stamp(NamedTuple):
    """The fields of a message ID."""

    kind: bytes
    incarnation: bytes
    began: int
    """When the stream's first message was sent."""
    sequence: int
    """The message's position in the stream, starting at 1."""
    sent: int
    previous: int
    """When the preceding message was sent, or 0 for the first one."""

    def pack(self, context: bytes = b"") -> bytes:
        """Return the message ID."""
        return _LAYOUT.pack(*self) + context

    def pack_hint(self) -> bytes:
        """Return an ID that reveals the message's existence, without claiming to have it."""
        return self.pack(b"?")


class RepairRequest(NamedTuple):
    """Requests a stream's messages `first` to `last`, and earlier ones sent since `since`."""

    incarnation: bytes
    began: int
    first: int
    last: int
    since: int

    def pack(self) -> bytes:
        """Return the ID to graft."""
        return _LAYOUT.pack(_REQUEST, *self)

    def covers(self, stamp: Stamp) -> bool:
        """Return whether a message is among the requested ones."""
        return (
            (stamp.incarnation, stamp.began) == (self.incarnation, self.began)
            and stamp.sequence <= self.last
            and (stamp.sequence >= self.first or stamp.sent >= self.since)
        )


def _has_layout(message_id: bytes, kinds: bytes | tuple[bytes, ...]) -> bool:
    return message_id.startswith(kinds) and 0 <= len(message_id) - _LAYOUT.size <= MAX_CONTEXT_BYTES


def parse_stamp(message_id: Term) -> Stamp | None:
    """Parse a message ID. Return None if an Erlang node has assigned it."""
    if type(message_id) is bytes and _has_layout(message_id, (MESSAGE, EVICTED)):
        stamp = Stamp._make(_LAYOUT.unpack_from(message_id))
        if stamp.sequence > 0:
            return stamp
    return None


def parse_position(message_id: Term) -> Stamp | None:
    """Parse the ID of an `ignored_i_have`. Return None if it refers to a message."""
    kinds = POSITION, DEFAULT_POSITION, READ_RANGE
    if type(message_id) is bytes and _has_layout(message_id, kinds):
        stamp = Stamp._make(_LAYOUT.unpack_from(message_id))
        if stamp.sequence > 0:
            return stamp
    return None


def parse_returned_position(message_id: Term) -> Stamp | None:
    """Parse the ID of an `ignored_i_have`. Return None unless it is this node's former position."""
    if type(message_id) is bytes and message_id.startswith(RETURNED):
        return parse_position(message_id.removeprefix(RETURNED))
    return None


def parse_request(message_id: Term) -> RepairRequest | None:
    """Parse the ID of a graft. Return None if it refers to a single message."""
    if type(message_id) is bytes and _has_layout(message_id, _REQUEST):
        return RepairRequest._make(_LAYOUT.unpack_from(message_id)[1:])
    return None


def context_of(message_id: bytes) -> bytes:
    """Return the encoded trace context of a valid message ID, which may be empty."""
    return message_id[_LAYOUT.size :]
