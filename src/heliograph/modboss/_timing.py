# SPDX-License-Identifier: Apache-2.0
"""Modbus timing: the response timeout, the RTU inter-frame delay and the turnaround delay.

Section numbers refer to MODBUS over Serial Line V1.02, which covers RS-485 and RS-232.
"""

from __future__ import annotations

from typing import Final

DEFAULT_TIMEOUT: float = 3.0
"""Seconds to wait for a connection and for each response. This is pymodbus's default, which is
generous for most devices."""

CONNECT_DELAYS_S: Final = (0.0, 1.2, 5.5)
"""Delays between connecting and sending the first request, because some dongles and serial device
servers need 1 to 5 s. A link moves on to the next delay, wrapping around, whenever the device
closes the connection on the first request."""

INTER_FRAME_DELAY_CHARS: Final = 3.5
"""The silent interval between two RTU frames (t3.5), in character times; section 2.5.1.1."""
MIN_INTER_FRAME_DELAY_S: Final = 0.00175
"""The fixed inter-frame delay above 19,200 baud, where 3.5 character times would be shorter."""

TURNAROUND_DELAY_S: Final = 0.2
"""The delay after a broadcast, which gets no response; section 2.4.1 suggests 0.1 to 0.2 s.
Without it, the units would treat the next request as part of the broadcast."""
