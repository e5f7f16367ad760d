# SPDX-License-Identifier: Apache-2.0
"""Tracks late responses, so that none is mistaken for the response to a later request.

Serial frames have no transaction ID. Even over TCP the ID doesn't always help, because some devices
always respond with 0, and some gateways label a late serial response with the latest request's ID.
After a timeout, a unit is therefore out of sync on every transport. Reconnecting doesn't fix this,
since a serial device server forwards the late response to the new connection.

A unit responds in request order. It is back in sync once the late response arrives, or once it
returns a response that can be told apart from all outstanding ones. If the next request's response
would be ambiguous, the link first sends a read whose response is distinguishable (see `probes`).
Repeating the same read needs no probe, because the late response is equally valid for it.
"""

from __future__ import annotations

import time
from collections import Counter
from typing import Final, NamedTuple

from heliograph.modboss._links import function_codes as fc

type RequestFields = tuple[int, int, int, int]
"""A request's unit ID, function code, address and count. Every request creates one, so it is a
plain tuple. A single write has its value in place of the count, as on the wire."""

# Enough for `MAX_RESPONSE_DELAY_S` of back-to-back timeouts of 0.25 s.
_MAX_OUTSTANDING: Final = 256

MAX_RESPONSE_DELAY_S: Final = 60.0
"""A response that is this late is considered lost once another request fails. Age alone isn't
enough, because a buffer can hold a response until the next request."""
WAIT_BEFORE_REQUEST_S: Final = 0.2
"""How long to wait for late responses on a serial line before sending the next request, which a
unit that is about to respond would miss."""
WAIT_BEFORE_CLOSE_S: Final = 1.0
"""How long to wait for late responses before closing a serial line. The next process to open it
would mistake them for responses to its own requests."""


class ResponseSignature(NamedTuple):
    """The properties that distinguish responses in the absence of a transaction ID."""

    function: int
    size: int | None
    """The byte count of a read response, 0 for a write, or None for an exception response."""
    request: tuple[int, int] = (0, 0)
    """The request's address and count, which a read response does not include."""
    missed_at: float = 0.0
    """The `time.monotonic()` since which the response has been outstanding."""


def signature_of(pdu: bytes) -> ResponseSignature:
    """Return the signature of a received response."""
    function = pdu[0] & ~fc.EXCEPTION_BIT
    if pdu[0] & fc.EXCEPTION_BIT:
        return ResponseSignature(function, None)
    return ResponseSignature(function, pdu[1] if function in fc.READS else 0)


def response_byte_count(function: int, count: int) -> int:
    """Return the byte count in the response to a read, or 0 for a write."""
    if function in fc.BIT_READS:
        return (count + 7) // 8
    return 2 * count if function in fc.READS else 0


class LateResponses:
    """The outstanding responses of each unit, in request order.

    `since` is the `time.monotonic()` at which a response was last recorded as missed, and
    `last_arrival_ns` is the `time.monotonic_ns()` at which a late response last arrived.
    `missed_totals` counts each unit's missed responses. `unconfirmed_since` has the time since
    which a unit has followed every write with an ambiguous response, and sent no other late one.
    """

    __slots__ = ("last_arrival_ns", "missed_totals", "outstanding", "since", "unconfirmed_since")

    def __init__(self) -> None:
        self.since: float = 0.0
        self.last_arrival_ns: int = 0
        self.outstanding: dict[int, list[ResponseSignature]] = {}
        self.missed_totals: Counter[int] = Counter()
        self.unconfirmed_since: dict[int, float] = {}

    def __contains__(self, device_id: int) -> bool:
        return device_id in self.outstanding

    def __len__(self) -> int:
        return len(self.outstanding)

    def missed(
        self, device_id: int, function: int, count: int, now: float = 0.0, address: int = 0
    ) -> None:
        """Record that a request got no response."""
        self.since = now
        self.missed_totals[device_id] += 1
        if function in fc.WRITES:
            self.unconfirmed_since.pop(device_id, None)
        outstanding = self.outstanding.setdefault(device_id, [])
        del outstanding[_MAX_OUTSTANDING - 1 :]
        outstanding.append(_expect_response(function, address, count))

    def is_ambiguous(self, device_id: int, function: int, count: int, address: int) -> bool:
        """Return whether an outstanding response could be wrongly matched to this request.

        An exception response matches any request with its function code. Even an identical read
        is ambiguous if a write is outstanding, since the write may have changed the value.
        """
        outstanding = self.outstanding.get(device_id, ())
        has_write = any(missed.function not in fc.READS for missed in outstanding)
        return any(
            missed.function == function and (has_write or missed.request != (address, count))
            for missed in outstanding
        )

    def may_be_late_confirmation(self, write: RequestFields, *, confirms: bool) -> bool:
        """Return whether the response that followed a write may belong to an earlier write.

        `confirms` is true if the response repeats this write's address and its count or value.
        """
        device_id, function, address, count = write
        return any(
            missed.function == function and (not confirms or missed.request == (address, count))
            for missed in self.outstanding.get(device_id, ())
        )

    def record_unsolicited(self, device_id: int, response: ResponseSignature) -> bool:
        """Record an unsolicited response, and return whether it was an outstanding one."""
        outstanding = self.outstanding.get(device_id, [])
        index = _first_match(outstanding, response)
        if index is None:
            return False
        self.last_arrival_ns = time.monotonic_ns()
        self.unconfirmed_since.pop(device_id, None)
        self._set_outstanding(device_id, outstanding[index + 1 :])
        return True

    def record_response(
        self, device_id: int, function: int, count: int, address: int = 0, *, refused: bool
    ) -> None:
        """Record the response to the current request, after which no earlier one will arrive.

        If it matches an outstanding response, it may be that one, so the current request's own
        response becomes outstanding instead.
        """
        signature = _expect_response(function, address, count)
        outstanding = self.outstanding.get(device_id, [])
        index = _first_match(
            outstanding, ResponseSignature(function, None) if refused else signature
        )
        self._set_outstanding(
            device_id, [] if index is None else [*outstanding[index + 1 :], signature]
        )

    def count_outstanding(self, device_id: int) -> int:
        """Return how many of a unit's responses may still arrive."""
        return len(self.outstanding.get(device_id, ()))

    def count_remaining(
        self, device_id: int, function: int, count: int, *, refused: bool = False
    ) -> int:
        """Return how many responses would be outstanding after `record_response` for a read."""
        outstanding = self.outstanding.get(device_id, [])
        size = None if refused else response_byte_count(function, count)
        index = _first_match(outstanding, ResponseSignature(function, size))
        return 0 if index is None else len(outstanding) - index

    def expire(self, device_id: int, cutoff: float | None = None) -> None:
        """Consider the responses lost that were missed up to the `time.monotonic()` `cutoff`.

        The default is `MAX_RESPONSE_DELAY_S` ago.
        """
        if cutoff is None:
            cutoff = time.monotonic() - MAX_RESPONSE_DELAY_S
        outstanding = self.outstanding.get(device_id, [])
        self._set_outstanding(
            device_id, [missed for missed in outstanding if missed.missed_at > cutoff]
        )

    def expire_unconfirmed(self, device_id: int) -> None:
        """Consider the responses to writes lost, if writes have been unconfirmed for too long."""
        since = self.unconfirmed_since.get(device_id)
        if since is not None and time.monotonic() - since >= MAX_RESPONSE_DELAY_S:
            outstanding = self.outstanding.get(device_id, [])
            self._set_outstanding(
                device_id, [missed for missed in outstanding if missed.function not in fc.WRITES]
            )

    def clear(self, device_id: int) -> None:
        """Consider a unit to be in sync."""
        self.outstanding.pop(device_id, None)
        self.unconfirmed_since.pop(device_id, None)

    def _set_outstanding(self, device_id: int, outstanding: list[ResponseSignature]) -> None:
        if outstanding:
            self.outstanding[device_id] = outstanding
        else:
            self.clear(device_id)


def _expect_response(function: int, address: int, count: int) -> ResponseSignature:
    size = response_byte_count(function, count)
    return ResponseSignature(function, size, (address, count), time.monotonic())


def _first_match(outstanding: list[ResponseSignature], response: ResponseSignature) -> int | None:
    """Return the index of the first matching request. Exception responses match any size."""
    for index, missed in enumerate(outstanding):
        if missed.function == response.function and (
            response.size is None or missed.size is None or missed.size == response.size
        ):
            return index
    return None
