# SPDX-License-Identifier: Apache-2.0
"""The export of an event whose handle is passed to `heliograph.execute`."""

from __future__ import annotations

import pytest

from heliograph._tools.generators import python, standalone
from heliograph.catalog import load_text
from tests.support.exporting import run_script

DEPOT = """
catalog: depot
version: 1.0.0
brief: A depot
fields:
  waiting: {type: int, unit: "{parcel}", brief: Waiting parcels}
  owner: {type: string, brief: Owner, sensitivity: sensitive}
  dock: {type: string, brief: Dock, attribute: depot.dock.name}
events:
  depot.counted: {brief: Parcels are counted, measurements: [waiting], metadata: [owner, dock]}
metrics:
  depot.counts: {brief: Counts, instrument: counter, event: depot.counted}
  depot.backlog: {brief: Backlog, instrument: gauge, event: depot.counted, measurement: waiting}
"""
SETUPS = {
    "configure": "bridge = otel.configure()",
    "instrument": """
from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import BatchLogRecordProcessor
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader

loggers = LoggerProvider()
loggers.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter()))
meters = MeterProvider([PeriodicExportingMetricReader(OTLPMetricExporter())])
bridge = otel.instrument(logger_provider=loggers, meter_provider=meters)
""",
}
SCRIPT = """
import os, heliograph
from heliograph import otel
{setup}
from depot import COUNTED

for waiting in 7, 4:
    heliograph.execute(COUNTED, {{"waiting": waiting}}, {{"owner": "Ada", "dock": "north"}})
heliograph.execute(heliograph.Event("yard.swept"), {{"rows": 2}})
print(bridge.force_flush(timeout_millis=60_000), flush=True)
os._exit(0)  # so that only the flush can have exported anything
"""


@pytest.mark.thorough
@pytest.mark.parametrize("setup", SETUPS.values(), ids=SETUPS)
@pytest.mark.parametrize("generator", [python, standalone], ids=["typed", "standalone"])
def test_executed_handle_is_exported_with_its_catalog(generator, setup, collector, tmp_path):
    (tmp_path / "depot.py").write_text(generator.render(load_text(DEPOT)))

    completed = run_script(SCRIPT.format(setup=setup), export_to=collector, cwd=tmp_path)

    assert completed.stdout == "True\n"
    assert "depot" not in completed.stderr
    assert [(log.event_name, log.attributes) for log in collector.logs] == [
        ("depot.counted", {"depot.waiting": 7, "depot.dock.name": "north"}),
        ("depot.counted", {"depot.waiting": 4, "depot.dock.name": "north"}),
        ("yard.swept", {"yard.rows": 2}),
    ]
    assert [point.value for point in collector.metric("depot.counts").points] == [2]
    assert [point.value for point in collector.metric("depot.backlog").points] == [4]
