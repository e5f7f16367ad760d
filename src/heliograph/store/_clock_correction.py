# SPDX-License-Identifier: Apache-2.0
"""Corrects the timestamps of data that was recorded before the system clock was set.

A machine without a battery-backed clock boots in 1970, or at the time of its last shutdown. NTP
sets the clock once the network is up, and until then every reading has a wrong timestamp. The
uptime is not affected by setting the clock, so it reveals the offset.
"""

from __future__ import annotations

import ctypes
import gzip
import logging
import os
import struct
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from heliograph.store._settings import Signal

# An earlier time predates this software, so it must come from a clock that was not set.
_MIN_PLAUSIBLE_TIME_NS: Final = 1_760_000_000_000_000_000
# Smaller steps are not corrected, because they can result from weeks of ordinary clock drift.
_MIN_STEP_NS: Final = 60_000_000_000
# TIME_ERROR, which `adjtimex` returns while the clock is not synchronized.
_ADJTIMEX_TIME_ERROR: Final = 5
# For this long after the clock was set, new requests may still contain earlier timestamps.
_MIXED_TIMESTAMPS_WINDOW_S: Final = 60.0
_TIMESTAMP: Final = struct.Struct("<Q")

_log: Final = logging.getLogger("heliograph.store")


def _read_boot_id() -> bytes:
    with suppress(OSError, ValueError):
        name = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii")
        return bytes.fromhex(name.strip().replace("-", ""))[:8]
    return os.urandom(8)  # without a boot ID, treat each process as a separate boot


BOOT_ID: Final = _read_boot_id()
"""Identifies the current boot of the system."""


def uptime() -> float:
    """Return the seconds since the system started."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def is_plausible(time_ns: int) -> bool:
    """Return whether a timestamp could have come from a clock that was set."""
    return time_ns >= _MIN_PLAUSIBLE_TIME_NS


def age(time_ns: int, uptime_s: float = 0.0, boot: bytes = b"", *, synced: bool = True) -> float:
    """Return the age in seconds of a timestamp that was taken at uptime `uptime_s` of `boot`.

    Within the same boot, the uptime is used, because the clock may have been set since. Across
    boots, the clock must have been synchronized then (`synced`) and now. Otherwise, the age is
    only known to be at least the current uptime.
    """
    if boot == BOOT_ID:
        return uptime() - uptime_s
    age_s = (time.time_ns() - time_ns) / 1e9 if is_plausible(time_ns) else 0.0
    return age_s if synced and _is_synchronized() else min(age_s, uptime())


# Only available on Linux.
_adjtimex: Final[Any] = getattr(ctypes.CDLL(None), "adjtimex", None)


def _is_synchronized() -> bool:
    # A zeroed buffer makes the call read-only. It is larger than `struct timex` on any platform.
    return _adjtimex is None or _adjtimex(ctypes.create_string_buffer(512)) != _ADJTIMEX_TIME_ERROR


def is_known_to_be_synchronized() -> bool:
    """Return whether the system confirms that the clock is synchronized. A sandbox may not."""
    state = -1 if _adjtimex is None else _adjtimex(ctypes.create_string_buffer(512))
    return 0 <= state < _ADJTIMEX_TIME_ERROR and is_plausible(time.time_ns())


def _boot_time() -> int:
    """Return the boot time according to the wall clock, which changes when the clock is set."""
    return time.time_ns() - round(uptime() * 1e9)


def unsynchronized_boot_time() -> int:
    """Return the apparent boot time in nanoseconds, or 0 if the clock is synchronized."""
    return 0 if is_plausible(time.time_ns()) and _is_synchronized() else _boot_time() or 1


def step_since(start: int) -> int:
    """Return by how many nanoseconds the clock has stepped since the boot time was `start`.

    The result is rounded to milliseconds, so that a resent request gets the same timestamps.
    """
    offset_ns = _boot_time() - start if start else 0
    return 0 if abs(offset_ns) < _MIN_STEP_NS else round(offset_ns, -6)


class ClockWatch:
    """Detects when the clock is set. This class is thread-safe.

    Readings can wait for `sync` seconds before they are batched, so new requests may contain old
    timestamps for that much longer. `unset` is the most recent result of `is_unset`.
    """

    def __init__(self, sync: float) -> None:
        self.unset: bool = False
        self._mixed_window_s = _MIXED_TIMESTAMPS_WINDOW_S + sync
        self._lock = threading.Lock()
        self._boot_time = unsynchronized_boot_time()
        self._last_step = 0, 0.0

    def is_unset(self) -> bool:
        """Return whether the clock is so far off that new data must not be exported."""
        self.unset = not is_plausible(time.time_ns())
        return self.unset

    def recent_step(self) -> int:
        """Return the size in nanoseconds of a recent clock step that new data may predate, or 0."""
        with self._lock:
            offset_ns, now = step_since(self._boot_time), time.monotonic()
            self._boot_time = unsynchronized_boot_time()
            if offset_ns:
                _log.warning("The clock was set. Buffered OTLP timestamps are corrected.")
                self._last_step = offset_ns, now + self._mixed_window_s
            return self._last_step[0] if now < self._last_step[1] else 0


# -- Requests --------------------------------------------------------------------------------------

# Maps a protobuf field number to the relevant fields of its message. A timestamp maps to `{}`.
type _Fields = "Mapping[int, _Fields]"
_POINT_TIMESTAMPS: Final[_Fields] = {2: {}, 3: {}}
_TIMESTAMP_FIELDS: Final[Mapping[Signal, _Fields]] = {
    "metrics": {
        1: {
            2: {
                2: {
                    5: {1: {**_POINT_TIMESTAMPS, 5: {2: {}}}},  # gauge
                    7: {1: {**_POINT_TIMESTAMPS, 5: {2: {}}}},  # sum
                    9: {1: {**_POINT_TIMESTAMPS, 8: {2: {}}}},  # histogram
                    10: {1: {**_POINT_TIMESTAMPS, 11: {2: {}}}},  # exponential histogram
                    11: {1: _POINT_TIMESTAMPS},  # summary
                }
            }
        }
    },
    "traces": {1: {2: {2: {7: {}, 8: {}, 11: {1: {}}}}}},
    "logs": {1: {2: {2: {1: {}, 11: {}}}}},
}


def shifted(signal: Signal, request: bytes, offset_ns: int, now_ns: int | None = None) -> bytes:
    """Add `offset_ns` nanoseconds to the timestamps in an uncompressed OTLP request.

    If the current time is passed as `now_ns`, timestamps taken after the step are left unchanged.
    """
    data = bytearray(request)
    _shift(data, 0, len(data), _TIMESTAMP_FIELDS[signal], offset_ns, now_ns)
    return bytes(data)


def correct_stored(signal: Signal, request: bytes, offset_ns: int, created_ns: int) -> bytes:
    """Like `shifted`, for a request that was stored when the wrong clock read `created_ns`.

    Timestamps far ahead of a slow clock have another source, such as GPS, and are left unchanged.
    Those behind a fast clock are all shifted, because they may simply be old.
    """
    if not offset_ns:
        return request
    return shifted(signal, request, offset_ns, created_ns + offset_ns if offset_ns > 0 else None)


def corrected(signal: Signal, compressed: bytes, offset_ns: int, created_ns: int) -> bytes:
    """Like `correct_stored`, but for a gzip-compressed request."""
    if not offset_ns:
        return compressed
    request = correct_stored(signal, gzip.decompress(compressed), offset_ns, created_ns)
    return gzip.compress(request, 1, mtime=0)


def _shift(
    data: bytearray, offset: int, end: int, fields: _Fields, offset_ns: int, now_ns: int | None
) -> None:
    while offset < end:
        key, offset = _read_varint(data, offset)
        wire_type, subfields = key & 7, fields.get(key >> 3)
        if wire_type == 1:
            if subfields is not None:
                (timestamp_ns,) = _TIMESTAMP.unpack_from(data, offset)
                predates_step = now_ns is None or abs(timestamp_ns - now_ns + offset_ns) < abs(
                    timestamp_ns - now_ns
                )
                if timestamp_ns and predates_step:
                    _TIMESTAMP.pack_into(data, offset, max(1, timestamp_ns + offset_ns))
            offset += 8
        elif wire_type == 5:
            offset += 4
        else:
            size, offset = _read_varint(data, offset)
            if wire_type == 2:
                if subfields:
                    _shift(data, offset, offset + size, subfields, offset_ns, now_ns)
                offset += size


def _read_varint(data: bytearray, offset: int) -> tuple[int, int]:
    number = shift = 0
    while True:
        byte = data[offset]
        offset += 1
        number |= (byte & 127) << shift
        if byte < 128:
            return number, offset
        shift += 7
