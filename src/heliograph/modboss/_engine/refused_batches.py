# SPDX-License-Identifier: Apache-2.0
"""Bisects batches that a device rejects or ignores, to isolate the unsupported registers."""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, Final

from heliograph.modboss._engine.batches import Batch, batch_of
from heliograph.modboss.errors import NO_RESPONSE_REASONS, DeviceError
lazy from heliograph.modboss._engine.attempts import Calls, Effect
lazy from heliograph.modboss._engine.refusals import Operation, Refusals
lazy from heliograph.modboss._schemas.mapping import Mapping

_CONFIRMATION_READS: Final = 3
"""How often a suspect range is reread to confirm it, since a bad line can lose responses."""


def find_unanswered_range(
    mappings: Sequence[Mapping],
    responds: Callable[[Sequence[Mapping]], Generator[Effect, Any, bool]],
    check_responsive: Callable[[], Generator[Effect, Any]],
) -> Generator[Effect, Any, Sequence[Mapping]]:
    """Find the range of mappings that makes the device ignore a batch.

    Bisecting every unanswered part would cost a timeout per register in the range. Searching for
    the range's two ends costs at most two timeouts per halving, plus a few to confirm the result.

    `mappings` must be sorted by address. `responds` reads a slice of them in one request and
    returns whether the device responded. `check_responsive` raises if the device is unreachable.
    The result is empty if responses were merely lost.
    """
    first, end = 0, len(mappings)
    while end - first > 1:
        middle = (first + end) // 2
        if (yield from responds(mappings[first:middle])):
            first = middle
        else:
            end = middle
    last, end = first, len(mappings)
    while end - last > 1:
        middle = (last + end) // 2
        if (yield from responds(mappings[middle:end])):
            end = middle
        else:
            last = middle
    for _ in range(_CONFIRMATION_READS):
        if (yield from responds(mappings[first:end])):
            return ()
        # Check after every timeout: a stalled connection loses all requests until it is replaced,
        # so a single check at the end could succeed on the new one.
        yield from check_responsive()
    if end - first > 2:
        if (yield from responds(mappings[first + 1 : end - 1])):
            return mappings[first], mappings[end - 1]
        yield from check_responsive()
    return mappings[first:end]


_AMBIGUOUS_REASONS: Final = ("illegal_function", "device_failure")
"""Reasons that mean an unsupported register on some devices and a general failure on others."""
_MAX_FAILED_MAPPINGS: Final = 2
"""If this many mappings fail before any succeeds, the device as a whole is considered failed."""
_LOSSY_RESPONSE_WINDOW: Final = 50
"""The number of first-attempt responses after which a link is no longer considered lossy."""
_LOSSY_REREADS: Final = 12
"""How often an unanswered batch is reread on a lossy link. The first or second reread usually
succeeds, and wrongly skipping registers for an hour would be worse than the extra requests."""
_GOLDEN_RATIO_CONJUGATE: Final = 0.618034
"""The fractional parts of its multiples cover [0, 1) evenly, however many of them are taken."""


class Splitter:
    """Performs the requests of an operation, splitting each batch that the device rejects.

    Splitting recurses down to single mappings. Each part gets the full number of attempts, but a
    rejection is never retried. A batch is split at the gap nearest to its middle, because devices
    most often reject addresses in gaps, or in the middle if it has no gaps.

    A read that fails with Illegal Function or Server Device Failure is split too, but the result is
    not remembered, since the device may have recovered by the next read.

    Some devices don't respond at all to requests for certain registers. Those are searched for only
    if the device still responds to a known-good mapping, the *witness*. A device that is down costs
    one failed request per read: first the batch, then a different single mapping each time.
    Because a witness's value is discarded, only a `gap_safe` mapping can be one.
    """

    __slots__ = (
        "_calls",
        "_confirmed_responsive",
        "_fences",
        "_on_response",
        "_operation",
        "_payload_of",
        "_refusals",
        "accepted",
        "refused",
        "was_split",
    )

    def __init__(
        self,
        calls: Calls,
        operation: Operation,
        payload_of: Callable[[Batch], Any],
        on_response: Callable[[Batch, Any], None],
        refusals: Refusals,
    ) -> None:
        self._calls = calls
        self._operation: Operation = operation
        self._payload_of = payload_of
        self._on_response = on_response
        self._refusals = refusals
        # Whether the device responded to the witness after ignoring a batch.
        self._confirmed_responsive = False
        self._fences: list[Batch] = []
        self.accepted: list[Batch] = []
        self.refused: dict[Mapping, DeviceError] = {}
        self.was_split: bool = False

    def run(self, batches: Sequence[Batch]) -> Generator[Effect, Any]:
        """Request all batches and record the findings in the device's `Refusals`."""
        refusals = self._refusals
        is_down = refusals.silences and refusals.witness is None and not refusals.weak
        if self._operation == "read" and is_down:
            yield from self._find_witness(batches)
        try:
            for batch in batches:
                self._calls.batches += 1
                yield from self._request_batch(batch)
        finally:
            self._remember()
        if self.refused and not self.accepted:
            raise next(iter(self.refused.values()))

    def _request_batch(self, batch: Batch) -> Generator[Effect, Any, bool]:
        """Request a batch, splitting it if necessary, and return whether it was accepted whole."""
        attempts = self._calls.attempts
        try:
            reply = yield from self._calls.request_with_retries(batch, self._payload_of(batch))
        except DeviceError as error:
            unanswered = self._operation == "read" and error.reason in NO_RESPONSE_REASONS
            if not (unanswered or error.refusal or self._is_partial(error)):
                raise
            refusal = error.with_traceback(None)  # avoid a reference cycle with this frame
        else:
            self._accept(batch, reply)
            was_retried = self._calls.attempts - attempts > 1
            self._refusals.weak = (
                _LOSSY_RESPONSE_WINDOW if was_retried else max(0, self._refusals.weak - 1)
            )
            return True
        if unanswered:
            yield from self._isolate_unanswered(batch, refusal)
            return False
        self.was_split = True
        if len(batch.mappings) == 1:
            self.refused[batch.mappings[0]] = refusal
            return False
        split_index = _split_index(batch)
        first = batch_of(batch.mappings[:split_index])
        second = batch_of(batch.mappings[split_index:])
        halves_accepted = [
            (yield from self._request_batch(first)),
            (yield from self._request_batch(second)),
        ]
        if all(halves_accepted) and refusal.refusal:
            # Both halves succeeded, so the device only rejects a request that spans them.
            self._fences.append(second)
        return False

    def _accept(self, batch: Batch, reply: Any) -> None:
        self._on_response(batch, reply)
        self.accepted.append(batch)
        if self._operation == "read":
            for mapping in batch.mappings:
                if mapping.gap_safe:
                    self._refusals.witness = mapping
                    break

    # -- Unanswered batches -----------------------------------------------------------------------

    def _find_witness(self, batches: Sequence[Batch]) -> Generator[Effect, Any]:
        """Probe an unresponsive device with a single mapping, and raise if it is still down."""
        refusals = self._refusals
        mappings = [mapping for batch in batches for mapping in batch.mappings if mapping.gap_safe]
        if not mappings:
            return
        chosen = mappings[int(refusals.silences * _GOLDEN_RATIO_CONJUGATE % 1 * len(mappings))]
        # Don't retry: while a unit is down, every attempt blocks the other units on its line.
        yield from self._check_responsive(chosen, once=True)
        refusals.witness = chosen

    def _check_responsive(self, witness: Mapping, *, once: bool = False) -> Generator[Effect, Any]:
        """Read the witness, and raise unless the device returns its value or rejects it."""
        batch = batch_of((witness,))
        try:
            yield from self._calls.request_with_retries(batch, self._payload_of(batch), once=once)
        except DeviceError as error:
            if not error.refusal:
                self._refusals.note_silence()
                raise

    def _isolate_unanswered(self, batch: Batch, no_response: DeviceError) -> Generator[Effect, Any]:
        """Find the mappings in a batch that the device ignores, and read the others."""
        refusals = self._refusals
        witness = refusals.witness
        if witness is None:
            refusals.note_silence()
            raise no_response
        if all(refusals.of("read", mapping) for mapping in batch.mappings):
            raise no_response
        check_responsive = partial(self._check_responsive, witness, once=not refusals.weak)
        yield from check_responsive()
        if refusals.weak:
            for _ in range(_LOSSY_REREADS):
                if (yield from self._probe_responds(batch.mappings)):
                    return
        unanswered = yield from find_unanswered_range(
            batch.mappings, self._probe_responds, check_responsive
        )
        if not unanswered:
            refusals.weak = _LOSSY_RESPONSE_WINDOW
        self.was_split = self._confirmed_responsive = True
        self.refused.update(dict.fromkeys(unanswered, no_response))

    def _probe_responds(
        self, mappings: Sequence[Mapping], *, has_reconnected: bool = False
    ) -> Generator[Effect, Any, bool]:
        """Read part of an unanswered batch, and return whether the device sent values."""
        batch = batch_of(mappings)
        try:
            reply = yield from self._calls.request_with_retries(
                batch, self._payload_of(batch), once=True
            )
        except DeviceError as error:
            if error.reason == "lost" and not has_reconnected:
                # The device may have closed the connection after its previous response.
                return (yield from self._probe_responds(mappings, has_reconnected=True))
            if error.refusal or error.reason in NO_RESPONSE_REASONS:
                return False
            raise
        self._accept(batch, reply)
        return True

    # -- Recording the findings -------------------------------------------------------------------

    def _is_partial(self, error: DeviceError) -> bool:
        """Return whether a failure may concern only some of the batch's registers."""
        if self._operation != "read" or error.reason not in _AMBIGUOUS_REASONS:
            return False
        return bool(self.accepted) or len(self.refused) < _MAX_FAILED_MAPPINGS

    def _remember(self) -> None:
        refusals = self._refusals
        if not (self.accepted or self._confirmed_responsive):
            return
        for mapping, error in self.refused.items():
            if error.refusal or error.reason in NO_RESPONSE_REASONS:
                refusals.refuse(self._operation, mapping, error.reason)
        for batch in self._fences:
            refusals.fence(self._operation, batch.object_type, batch.starting_address)
        if refusals:
            for batch in self.accepted:
                for mapping in batch.mappings:
                    refusals.accept(self._operation, mapping)


def _split_index(batch: Batch) -> int:
    """Return the index of the mapping before which to split a batch."""
    mappings = batch.mappings
    middle = len(mappings) / 2
    gaps = [
        index
        for index in range(1, len(mappings))
        if mappings[index].starting_address > mappings[index - 1].end_address
    ]
    return min(gaps, key=lambda index: abs(index - middle), default=len(mappings) // 2)
