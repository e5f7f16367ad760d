# SPDX-License-Identifier: Apache-2.0
"""Tracks whether a unit is transmitting on a serial port.

A request that is sent into a response destroys both frames, so the line must be silent first
(MODBUS over Serial Line V1.02, section 2.5.1.1). No wait is longer than the longest frame, because
noise may never end.
"""

from __future__ import annotations

import asyncio
import time
from typing import Final

from heliograph.modboss._transports import Serial, character_time, inter_frame_delay

_MAX_FRAME_CHARS: Final = {"rtu": 256, "ascii": 513}
# A frame arrives in chunks, because a UART fills its FIFO first and a USB adapter adds latency.
_FIFO_CHARS: Final = 16
_ADAPTER_LATENCY_S: Final = 0.05
# A bus driver that switches off can cause a stray byte, which is rarely a unit's ID.
_STRAY_BYTES: Final = bytes([0, *range(248, 256)])


class SerialActivity:
    """The received traffic of one serial port.

    Attributes:
        silent_at: The `time.monotonic()` from which the line is silent, unless more bytes arrive.
        max_frame_s: How long the longest frame takes to arrive.
    """

    __slots__ = ("_chunk_gap_s", "_frame_gap_s", "max_frame_s", "silent_at")

    def __init__(self, port: Serial) -> None:
        self._frame_gap_s = inter_frame_delay(port)
        self._chunk_gap_s = _FIFO_CHARS * character_time(port) + _ADAPTER_LATENCY_S
        self.max_frame_s: float = (
            _MAX_FRAME_CHARS[port.framing] * character_time(port) + self._chunk_gap_s
        )
        self.silent_at: float = 0.0

    def record_bytes(self, partial_response: bytes) -> None:
        """Record that bytes have arrived. `partial_response` is what may be an unfinished frame."""
        is_mid_frame = bool(partial_response.strip(_STRAY_BYTES))
        gap_s = self._chunk_gap_s if is_mid_frame else self._frame_gap_s
        self.silent_at = time.monotonic() + gap_s

    async def wait_for_silence(self) -> None:
        """Wait until a request may be sent."""
        deadline = time.monotonic() + self.max_frame_s
        while True:
            delay_s = min(self.silent_at, deadline) - time.monotonic()
            if delay_s <= 0:
                return
            await asyncio.sleep(delay_s)
