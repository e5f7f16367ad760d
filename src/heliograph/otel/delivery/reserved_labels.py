# SPDX-License-Identifier: Apache-2.0
"""Warn about metric attributes that Prometheus's OTLP receiver overwrites.

The receiver derives `job` and `instance` from the resource, keeps one of the series that then
collide, and reports success. Other backends keep these attributes, so they are not renamed.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import cache
from typing import Any, Final

_log: Final = logging.getLogger("heliograph.otel")
_RESERVED_LABELS: Final = ("job", "instance")


def warn_about_reserved_labels(metric: str, points: Iterable[Any]) -> None:
    """Log each reserved label of a metric once. The points are heliograph's or the SDK's."""
    for point in points:
        for label in _RESERVED_LABELS:
            if point.attributes and label in point.attributes:
                _warn_once(metric, label)


@cache
def _warn_once(metric: str, label: str) -> None:
    _log.warning(
        "The metric %s has the label %r, which Prometheus overwrites when it receives OTLP, so "
        "series that differ only in this label are lost. If you export to Prometheus, rename "
        "the label.",
        metric,
        label,
    )
