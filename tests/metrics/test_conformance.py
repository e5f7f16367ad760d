# SPDX-License-Identifier: Apache-2.0
"""Runs the reporter conformance suite against `Aggregate`."""

from __future__ import annotations

from collections.abc import Sequence

from heliograph import Telemetry
from heliograph.metrics import Definition
from heliograph.testing.reporters import ReporterConformance
from tests.metrics.support import AggregateReporter


class TestAggregate(ReporterConformance):
    def make_reporter(
        self, definitions: Sequence[Definition], telemetry: Telemetry
    ) -> AggregateReporter:
        return AggregateReporter(definitions, telemetry)
