# SPDX-License-Identifier: Apache-2.0
"""Names that mean the same in every catalog, and in metrics that are defined without one."""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

Instrument: TypeAlias = Literal["counter", "sum", "last_value", "histogram", "summary"]

type Combination = Literal["last", "sum", "max", "min", "each"]
"""How a last-value metric is aggregated across the worker processes of a service."""

SPAN_EVENTS: Final = ("start", "stop", "exception")
"""The name suffixes of a span's three events."""

SPAN_ENDINGS: Final = ("stop", "exception")
"""The name suffixes of the events that end a span. Each operation emits exactly one of them."""

ERROR_TYPE: Final = "error.type"
"""The derived tag that holds the error class of a failed result or an exception."""

RESPONSE_STATUS: Final = "http.response.status_code"
"""The attribute whose HTTP status code can mark a span as failed."""

TIME_MEASUREMENTS: Final = frozendict(
    system_time="Wall-clock time of the event, since the epoch",
    monotonic_time="Monotonic time of the event",
    duration="Duration of the operation",
)
"""The key and description of each measurement that needs no declaration."""
