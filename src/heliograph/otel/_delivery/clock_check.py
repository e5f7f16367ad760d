# SPDX-License-Identifier: Apache-2.0
"""Compares this host's clock with the collector's, using the `Date` header of a response.

Alert rules only read recent data, so a service whose clock is a few minutes off looks silent, or
its alerts are late. Timestamps are never corrected, because either clock may be the wrong one.
"""

from __future__ import annotations

import logging
import threading
import time
from datetime import UTC
from email.utils import parsedate_to_datetime
from typing import Final

_log: Final = logging.getLogger("heliograph.otel")

_MAX_OFFSET_S: Final = 60
# The header has no fractions of a second.
_DATE_RESOLUTION_S: Final = 1

# Acquired by the thread that logs the warning and never released, so that a process logs it once.
_warned: Final = threading.Lock()


def check_clock(date_header: str, sent_at: float) -> None:
    """Log a warning if a response that has just arrived shows that the clocks differ.

    Args:
        date_header: The response's `Date` header. It is ignored if it is empty or invalid.
        sent_at: When the request was sent, according to `time.time`. The collector may have read
            its clock at any time since then, so a slow response isn't mistaken for an offset.
    """
    collector_time = parse_http_date(date_header)
    if collector_time is None:
        return
    behind_s = collector_time - time.time()
    ahead_s = sent_at - collector_time - _DATE_RESOLUTION_S
    offset_s = max(behind_s, ahead_s)
    if offset_s > _MAX_OFFSET_S and _warned.acquire(blocking=False):
        _log.warning(
            "This host's clock is about %.0f s %s the collector's. The exported timestamps are not "
            "corrected, so alerts may be late, missing or false. Synchronize both clocks with NTP.",
            offset_s,
            "behind" if behind_s > ahead_s else "ahead of",
        )


def parse_http_date(value: str) -> float | None:
    """Return the Unix time of an HTTP date (RFC 9110, section 5.6.7), or None if it is invalid."""
    try:
        date = parsedate_to_datetime(value)
        return date.replace(tzinfo=date.tzinfo or UTC).timestamp()
    except ValueError, TypeError, OverflowError:
        return None
