# SPDX-License-Identifier: Apache-2.0
"""What one worker shares reads like what an aggregate keeps alone: the same suite, and more."""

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
        self.folder = tmp_path

    def make_reporter(
        self, definitions: Sequence[Definition], telemetry: Telemetry
    ) -> AggregateReporter:
        folder = Path(mkdtemp(dir=self.folder))  # else their numbers would add up
        return AggregateReporter(definitions, telemetry, workers=Workers(folder))
