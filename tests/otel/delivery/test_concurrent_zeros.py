# SPDX-License-Identifier: Apache-2.0
"""A series that starts during a collection or a scrape still gets its first zero."""

import itertools
import threading
from collections import Counter

import pytest

from heliograph import metrics
from heliograph._core import spans
from heliograph.otel._delivery.first_zeros import FirstZeros
from tests.support.interruptions import interrupt_at

SHELVES = metrics.counter("kiln.shelves", event="kiln.stacked", tags=["name"])
POTS = metrics.counter("kiln.pots", event="kiln.fired", tags=["name"])


class Export:
    """Counts the zeros that each series gets."""

    def __init__(self, aggregate):
        self.aggregate = aggregate
        self.zeros = Counter()
        self._first_zeros = FirstZeros(lambda _: False)

    def collect(self):
        for metric in self._first_zeros.update(self.aggregate.collect(), lambda _: True):
            self.zeros.update((metric.name, point.attributes["name"]) for point in metric.points)


@pytest.fixture
def export(telemetry, monkeypatch):
    clock = itertools.count(spans.wall_clock(), 10**7)
    monkeypatch.setattr(spans, "wall_clock", clock.__next__)
    monkeypatch.setattr(spans, "now", lambda: (0, next(clock)))
    with metrics.Aggregate([SHELVES, POTS], telemetry=telemetry) as aggregate:
        yield Export(aggregate)


@pytest.mark.medium
@pytest.mark.parametrize("is_scrape", [False, True], ids=["export", "scrape"])
def test_series_that_starts_at_any_line_of_a_collection_gets_one_zero(export, telemetry, is_scrape):
    def start_series():
        if is_scrape:
            export.collect()
        telemetry.execute("kiln.stacked", {}, {"name": "new"})
        telemetry.execute("kiln.fired", {}, {"name": "new"})

    for position in itertools.count():
        export.aggregate.clear()
        export.zeros.clear()
        telemetry.execute("kiln.stacked", {}, {"name": "old"})
        telemetry.execute("kiln.fired", {}, {"name": "old"})
        collection = export.aggregate.scrape if is_scrape else export.collect
        if not interrupt_at(position, collection, start_series):
            break
        export.collect()
        export.collect()
        assert list(export.zeros.values()) == [1, 1, 1, 1], position

    assert position > 20


def test_first_series_gets_a_zero_if_a_collection_starts_before_it_is_inserted(export, telemetry):
    collector = threading.Thread(target=export.collect)

    def collect_meanwhile():
        collector.start()
        collector.join(0.02)  # it has to wait for the series

    telemetry.execute("kiln.stacked", {}, {"name": "old"})
    table, _ = export.aggregate._locations[POTS]
    table.on_unshared_row = collect_meanwhile
    telemetry.execute("kiln.fired", {}, {"name": "new"})
    collector.join()
    export.collect()

    assert export.zeros["kiln.pots", "new"] == 1
