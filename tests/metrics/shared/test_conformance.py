# SPDX-License-Identifier: Apache-2.0
"""Runs the reporter conformance suite against shared metrics."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pytest

from heliograph import Telemetry
from heliograph.metrics import Definition
from heliograph.metrics._shared.workers import Workers
from heliograph.testing.reporters import ReporterConformance
from tests.metrics.support import AggregateReporter


class TestSharing(ReporterConformance):
    @pytest.fixture(autouse=True)
    def _use_directory(self, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
        # The tests reuse their directories, because a process never closes a directory's lock file.
        self.directory = tmp_path_factory.getbasetemp() / "shared-conformance"
        self.workers: list[Workers] = []
        yield
        if hasattr(self, "reporter"):
            self.reporter.close()
            del self.reporter  # pytest keeps this instance, which would keep the memory maps open
        while self.workers:
            self.workers.pop().restart()
        for pattern in ("*/*.cells", "*/*.series"):
            for file in self.directory.glob(pattern):
                file.unlink()

    def make_reporter(
        self, definitions: Sequence[Definition], telemetry: Telemetry
    ) -> AggregateReporter:
        # In a common directory, the reporters' totals would be summed.
        workers = Workers(self.directory / str(len(self.workers)))
        self.workers.append(workers)
        return AggregateReporter(definitions, telemetry, workers=workers)
