# SPDX-License-Identifier: Apache-2.0
"""Isolates the doctor's tests from the environment."""

from __future__ import annotations

import pytest


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in (
        "OTEL_EXPORTER_OTLP_ENDPOINT",
        "OTEL_EXPORTER_OTLP_HEADERS",
        "HELIOGRAPH_CLUSTER_SECRET",
        "STATE_DIRECTORY",
    ):
        monkeypatch.delenv(name, raising=False)
