# SPDX-License-Identifier: Apache-2.0
"""Runs the reporter conformance suite against shared metrics."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from tempfile import mkdtemp

import pytest

from heliograph import Telemetry
from heliograph.metrics import Definition
from heliograph.metrics.shared.workers import Workers
from heliograph.testing.reporters import ReporterConformance
from tests.metrics.support import AggregateReporter


class TestSharing(ReporterConformance):
    @pytest.fixture(autouse=True)
    def _use_folder(self, tmp_path: Path) -> None:
        self.directory = tmp_path

    def make_reporter(
        self, definitions: Sequence[Definition], telemetry: Telemetry
    ) -> AggregateReporter:
        directory = Path(
            mkdtemp(dir=self.directory)
        )  # otherwise, the tests' totals would be summed
        return AggregateReporter(definitions, telemetry, workers=Workers(directory))
