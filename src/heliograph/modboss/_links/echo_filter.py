# SPDX-License-Identifier: Apache-2.0
"""Detects and skips the echo of transmitted bytes, which two-wire RS-485 adapters may produce.

Some write responses are identical to the request, so an echo would appear to confirm a write even
if the device is off. Noise before a response may be a damaged echo, so the line is only considered
free of echoes if a response has no noise, or if two consecutive ones have at most two stray bytes.
"""

from __future__ import annotations

from typing import Final

from heliograph.modboss._links import function_codes as fc
from heliograph.modboss._links.late_responses import RequestFields, response_byte_count

_MAX_LATE_ECHOES: Final = 3
_MAX_STRAY_BYTES: Final = 2  # a bus driver can cause one as it switches on, and one as it stops
_MIN_STRAY_RESPONSES: Final = 2
_RTU_READ_REQUEST_BYTES: Final = 8


def response_may_equal_request(function: int, address: int, count: int) -> bool:
    """Return whether the response can be identical to the request, as it is for some writes."""
    if function in fc.BIT_READS:
        # The high byte of the address is in the position of the response's byte count.
        return response_byte_count(function, count) == 3 == address >> 8
    return function in fc.SINGLE_WRITES or function == fc.MASK_WRITE_REGISTER


def reveals_echo(function: int, address: int, count: int) -> bool:
    """Return whether the response to a read can't start with the request, whatever its values."""
    byte_count = response_byte_count(function, count)
    return byte_count < 3 or byte_count != address >> 8


class EchoFilter:
    """The echo detection of one connection.

    Attributes:
        echoes: Whether the line echoes, or None while unknown.
        bytes_received: The number of bytes received since the latest request.
        stray_responses: The number of consecutive responses with stray bytes and no echo.
    """

    __slots__ = ("_is_rtu", "_noise", "_sent", "bytes_received", "echoes", "stray_responses")

    def __init__(self, *, echoes: bool | None, is_rtu: bool) -> None:
        self.echoes: bool | None = echoes
        self.bytes_received: int = 0
        self.stray_responses: int = 0
        self._is_rtu = is_rtu
        self._noise = b""
        self._sent: list[tuple[bytes, RequestFields]] = []  # frames that may still be echoed

    def record_request(self, frame: bytes, request: RequestFields) -> None:
        """Record a frame that is being sent."""
        if len(self._sent) > _MAX_LATE_ECHOES:
            del self._sent[0]
        self._sent.append((frame, request))
        self.bytes_received = 0
        self._noise = b""

    def record_noise(self, data: bytes) -> None:
        """Record discarded bytes that are not part of a frame or an intact echo."""
        self._noise = (self._noise + data)[: _MAX_STRAY_BYTES + 1]

    def skip_echo(self, data: bytes) -> int:
        """Return the offset just past the echo of a request in `data`, or 0 if there is none.

        Echoes arrive in order and before responses. The echo of an earlier request therefore shows
        whether a copy of the current request is an echo or the response.
        """
        for index, (frame, request) in enumerate(self._sent):
            start = data.find(frame)
            if start < 0 or (not self.echoes and response_may_equal_request(*request[1:])):
                continue
            is_latest = index == len(self._sent) - 1
            # A late echo is followed by the unit ID of the next frame, whereas a late response of
            # two registers that starts with its request always ends with a zero byte.
            may_be_response = is_latest or data.startswith(b"\0", start + len(frame))
            if not (may_be_response and self._response_may_start_with(request)):
                self.echoes = True
            elif self.echoes is False:
                continue
            del self._sent[: index + 1]
            return start + len(frame)
        return 0

    def may_be_partial_echo(self, data: bytes) -> bool:
        """Return whether `data`, although it is a valid frame, may be the start of an echo."""
        return any(frame != data and frame.startswith(data) for frame, _ in self._sent)

    def record_response(self, frame_size: int) -> None:
        """Record that the latest request got a response, after which no echo can follow."""
        if self.echoes is None or self.bytes_received != frame_size:
            self._infer_echo(self.bytes_received - frame_size, responded=True)
        self._sent = []

    def record_timeout(self) -> None:
        """Record that the latest request got no response, on a line that wouldn't lose an echo."""
        self._infer_echo(self.bytes_received, responded=False)

    def may_have_skipped_response(self, request: RequestFields) -> bool:
        """Return whether the start of the latest response may have been taken for an echo."""
        return (
            self.echoes is None
            and self.bytes_received > _RTU_READ_REQUEST_BYTES
            and self._response_may_start_with(request)
        )

    def _infer_echo(self, extra_bytes: int, *, responded: bool) -> None:
        """Update `echoes` from the number of received bytes that were not the response."""
        if not self._sent:
            return
        frame, request = self._sent[-1]
        may_be_echo = len(self._noise) > _MAX_STRAY_BYTES or self._noise in {frame[:2], frame[-2:]}
        if extra_bytes == len(frame) and self._response_may_start_with(request):
            self.echoes = None  # possibly an echo that wasn't skipped, so detect it again
            self.stray_responses = 0
        elif self.echoes is None and not response_may_equal_request(*request[1:]):
            self.stray_responses = self.stray_responses + 1 if responded and not may_be_echo else 0
            if not extra_bytes or self.stray_responses >= _MIN_STRAY_RESPONSES:
                self.echoes = False

    def _response_may_start_with(self, request: RequestFields) -> bool:
        """Return whether some values make a longer response start with the request's frame."""
        _, function, address, count = request
        return self._is_rtu and response_byte_count(function, count) == address >> 8 > 3
