# SPDX-License-Identifier: Apache-2.0
"""Types for annotating handlers, observers, failure policies and handles.

*   `Handler` is a callable `handler(event, measurements, metadata, config)`.
*   `Observer` is a callable `observer(event, measurements, metadata)`.
*   `OnFailure` is `"detach"`, `"keep"` or `"quarantine"`; see `heliograph.attach`.
"""

from heliograph._argument_checks import EventHandle, SpanHandle
from heliograph._core.protocols import Execute, Handler, Observer, OnFailure, OpenSpan

__all__ = ["EventHandle", "Execute", "Handler", "Observer", "OnFailure", "OpenSpan", "SpanHandle"]
