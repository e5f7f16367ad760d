# SPDX-License-Identifier: Apache-2.0
"""An SDK exporter for any signal that records its calls, and can be installed under a name."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest


class RecordingExporter:
    """Stores the exported spans, log records or metrics, and the names of the called methods.

    `before` is called with a method's name. It may block, raise, or return the result of `export`.
    """

    def __init__(self, before: Callable[[str], object] = lambda _: None) -> None:
        self.items: list[Any] = []
        self.calls: list[str] = []
        self._before = before
        self._preferred_temporality = None
        self._preferred_aggregation = None

    @property
    def names(self) -> list[str]:
        """The names of the exported spans or metrics."""
        return [item.name for item in self.items]

    def export(self, batch: Any) -> object:
        result = self._record("export")
        if result is None and isinstance(batch, list):
            self.items += batch
        elif result is None:
            for resource in batch.resource_metrics:
                for scope in resource.scope_metrics:
                    self.items += scope.metrics
        return result

    def force_flush(self) -> None:
        self._record("force_flush")

    def shutdown(self) -> None:
        self._record("shutdown")

    def _record(self, method: str) -> object:
        self.calls.append(method)
        return self._before(method)


def install_exporter(
    create: Callable[[], object], directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Register a factory as the exporter `vendor` of each signal, for the rest of the test."""
    metadata = directory / "packages" / "vendor-1.0.dist-info"
    metadata.mkdir(parents=True)
    (metadata / "METADATA").write_text("Name: vendor\nVersion: 1.0\n", "utf-8")
    groups = [
        f"[opentelemetry_{signal}_exporter]\nvendor = {__name__}:installed\n"
        for signal in ("traces", "metrics", "logs")
    ]
    (metadata / "entry_points.txt").write_text("".join(groups), "utf-8")
    monkeypatch.setitem(globals(), "installed", create)
    monkeypatch.syspath_prepend(metadata.parent)
