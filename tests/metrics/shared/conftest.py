# SPDX-License-Identifier: Apache-2.0
"""Isolates the tests of shared metrics from each other."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from heliograph.metrics.aggregate import attached


@pytest.fixture(autouse=True)
def detach_aggregates() -> Iterator[None]:
    """Detach the test's aggregates, so that they don't count the events of later tests."""
    yield
    for aggregate in attached():
        aggregate.detach()
