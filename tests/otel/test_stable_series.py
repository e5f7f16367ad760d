# SPDX-License-Identifier: Apache-2.0
"""A cumulative series keeps its number type, and its exponential scale never rises.

Otherwise, the Collector's cumulativetodelta processor counts the series twice, or drops it.
"""

from __future__ import annotations

import sys

import pytest

from tests.support.exporting import exporting, run_script

DEPOT = """
catalog: depot
version: 1.0.0
brief: A depot
fields:
  parcels: {type: int, unit: "{parcel}", brief: Parcels}
  postage: {type: float, unit: "{EUR}", brief: Postage}
events:
  depot.sent: {brief: Parcels were sent, measurements: [parcels, postage], log: false}
metrics:
  depot.batches: {brief: Batches, instrument: counter, event: depot.sent}
  depot.parcels: {brief: Parcels, instrument: sum, event: depot.sent, measurement: parcels}
  depot.postage: {brief: Postage, instrument: sum, event: depot.sent, measurement: postage}
  depot.batch.size:
    brief: Batch size
    instrument: histogram
    event: depot.sent
    measurement: parcels
    buckets: exponential
"""
posix_only = pytest.mark.skipif(sys.platform == "win32", reason="needs multiprocess metrics")
with_and_without_workers = pytest.mark.parametrize(
    "shared", [False, pytest.param(True, marks=posix_only)]
)


def exported_points(collector, name):
    return [point for metric in collector.metrics if metric.name == name for point in metric.points]


def number_types(collector, name):
    return {type(point.value) for point in exported_points(collector, name)}


@with_and_without_workers
def test_exponential_scale_does_not_rise_after_only_zeros(collector, tmp_path, shared):
    with exporting(collector, DEPOT, multiprocess_dir=tmp_path / "m" if shared else None) as app:
        for parcels in 0, 3, 4000:
            app.telemetry.execute("depot.sent", {"parcels": parcels, "postage": 1.0})
            app.flush()

    scales = [point.scale for point in exported_points(collector, "depot.batch.size")]
    assert scales == sorted(scales, reverse=True)
    assert scales[0] > scales[-1]


@with_and_without_workers
def test_catalog_metrics_keep_their_declared_number_type(collector, tmp_path, shared):
    with exporting(collector, DEPOT, multiprocess_dir=tmp_path / "m" if shared else None) as app:
        for postage in 2, 2.5, 2.5:
            app.telemetry.execute("depot.sent", {"parcels": 1, "postage": postage})
            app.flush()

    assert number_types(collector, "depot.batches") == {int}
    assert number_types(collector, "depot.parcels") == {int}
    assert number_types(collector, "depot.postage") == {float}


LIBRARY = """
import sys
from opentelemetry import metrics
from heliograph import otel

bridge = otel.configure(auto_instrument=True, multiprocess_dir=sys.argv[1], exit_timeout=60)
meter = metrics.get_meter("depot")
postage = meter.create_counter("depot.postage")
balance = meter.create_up_down_counter("depot.balance")
load = meter.create_gauge("depot.load")
for step in range(1, 4):
    postage.add(2.5)
    balance.add(2.5)
    load.set(step / 2)
    bridge.flush(60)
"""


@posix_only
@pytest.mark.thorough
def test_shared_instruments_of_libraries_stay_doubles_when_they_are_whole(collector, tmp_path):
    run_script(
        LIBRARY, tmp_path / "m", export_to=collector, OTEL_PYTHON_DISABLED_INSTRUMENTATIONS="*"
    )

    assert 5 in [point.value for point in exported_points(collector, "depot.postage")]
    for name in "depot.postage", "depot.balance", "depot.load":
        assert number_types(collector, name) == {float}
