# SPDX-License-Identifier: Apache-2.0
"""Runs the reporter conformance suite against shared metrics."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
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
    def _use_directory(self, tmp_path: Path) -> Iterator[None]:
        self.directory = tmp_path
        self.workers: list[Workers] = []
        yield
        # pytest keeps every test's instance, so its slots' files would stay open for the whole run.
        for workers in self.workers:
            workers.restart()

    def make_reporter(
        self, definitions: Sequence[Definition], telemetry: Telemetry
    ) -> AggregateReporter:
        # In a common directory, the reporters' totals would be summed.
        workers = Workers(mkdtemp(dir=self.directory))
        self.workers.append(workers)
        return AggregateReporter(definitions, telemetry, workers=workers)
