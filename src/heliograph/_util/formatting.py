# SPDX-License-Identifier: Apache-2.0
"""Human-readable durations and sizes."""


def format_duration(nanoseconds: float) -> str:
    """Format nanoseconds in a readable unit, such as `850 ns`, `7.20 ms` or `2 min 03 s`."""
    sign = "-" if nanoseconds < 0 else ""
    amount = round(abs(nanoseconds))
    if amount < 1000:
        return f"{sign}{amount} ns"
    for unit, size in (("µs", 1_000), ("ms", 1_000_000), ("s", 1_000_000_000)):
        # Use three significant digits. A value that would round to 1000 moves to the next unit.
        if amount < 999.5 * size and not (unit == "s" and amount >= 59.95 * size):
            value = amount / size
            digits = 2 if value < 9.995 else 1 if value < 99.95 else 0
            return f"{sign}{value:.{digits}f} {unit}"
    seconds = (amount + 500_000_000) // 1_000_000_000
    minutes, seconds = divmod(seconds, 60)
    if minutes < 60:
        return f"{sign}{minutes} min {seconds:02d} s"
    hours, minutes = divmod(minutes, 60)
    if hours < 48:
        return f"{sign}{hours} h {minutes:02d} min"
    days, hours = divmod(hours, 24)
    return f"{sign}{days} d {hours} h"


def format_size(size: float) -> str:
    """Format bytes with up to three significant digits, such as `512 B` or `1.54 kB`.

    The units are decimal, like those of the sizes in configuration files.
    """
    for unit in ("B", "kB", "MB", "GB"):
        if size < 999.5:  # a value that would round to 1000 moves to the next unit
            return f"{size:.3g} {unit}"
        size /= 1000
    return f"{size:.3g} TB" if size < 999.5 else f"{size:.0f} TB"
