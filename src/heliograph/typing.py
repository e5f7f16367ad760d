# SPDX-License-Identifier: Apache-2.0
"""Types for annotating handlers, observers and failure policies.

*   `Handler` is a callable `handler(event, measurements, metadata, config)`.
*   `Observer` is a callable `observer(event, measurements, metadata)`.
*   `OnFailure` is `"detach"`, `"keep"` or `"quarantine"`; see `heliograph.attach`.
"""

from heliograph._core.protocols import Execute, Handler, Observer, OnFailure, OpenSpan

__all__ = ["Execute", "Handler", "Observer", "OnFailure", "OpenSpan"]
