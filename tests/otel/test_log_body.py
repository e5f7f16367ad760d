# SPDX-License-Identifier: Apache-2.0
"""`HELIOGRAPH_LOG_BODY=name` keeps an event's values out of its log body, on every path."""

import pytest

from heliograph import otel
from heliograph._tools.generators import standalone
from heliograph.catalog import load_text
from tests.support.exporting import exporting, run_script
from tests.support.processes import REPOSITORY

pytestmark = pytest.mark.telemetry_lenient(reason="emits the events of its own catalog")

MILL = """
catalog: mill
version: 1.0.0
brief: A mill
fields:
  grain: {type: string, brief: Kind of grain}
events:
  mill.ground: {brief: Grain was ground, metadata: [grain]}
spans:
  mill.order: {brief: An order, metadata: [grain]}
"""
PROVIDER = """
from opentelemetry.logs import set_logger_provider
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import SimpleLogRecordProcessor
from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
provider = LoggerProvider()
provider.add_log_record_processor(SimpleLogRecordProcessor(OTLPLogExporter()))
set_logger_provider(provider)
"""
INSTRUMENT = f"""{PROVIDER}
import heliograph.otel
heliograph.otel.instrument(signals=["logs"])
heliograph.execute("mill.ground", {{}}, {{"grain": "rye"}})
"""
STANDALONE = f"""{PROVIDER}
import mill_events
mill_events.GROUND(grain="rye")
"""
WORKER = """
import multiprocessing
import heliograph.otel
if __name__ == "__main__":
    heliograph.otel.configure(exit_timeout=120)
    event = "mill.ground", {{}}, {{"grain": "rye"}}
    worker = multiprocessing.get_context({!r}).Process(target=heliograph.execute, args=event)
    worker.start()
    worker.join()
"""


@pytest.mark.parametrize("value", ["name", " Name "])
def test_body_is_the_name_of_declared_undeclared_and_failed_events(collector, monkeypatch, value):
    monkeypatch.setenv("HELIOGRAPH_LOG_BODY", value)

    with exporting(collector, MILL, undeclared="export") as app:
        app.telemetry.execute("mill.ground", {}, {"grain": "rye"})
        app.telemetry.execute("bakery.baked", {}, {"grain": "rye"})
        with pytest.raises(LookupError), app.telemetry.span("mill.order", {"grain": "rye"}):
            raise LookupError("no rye")

    for name in ("mill.ground", "bakery.baked", "mill.order.exception"):
        assert collector.log(name).body == name
        assert "rye" in collector.log(name).attributes.values()


@pytest.mark.thorough
@pytest.mark.parametrize(
    "script",
    [INSTRUMENT, STANDALONE, WORKER.format("spawn"), WORKER.format("forkserver")],
    ids=["instrument", "standalone", "spawn", "forkserver"],
)
def test_body_is_the_name_on_every_path(collector, tmp_path, script):
    (tmp_path / "mill_events.py").write_text(standalone.render(load_text(MILL)), "utf-8")
    source = f"import sys; sys.path.append({str(REPOSITORY)!r}){script}"

    run_script(source, export_to=collector, cwd=tmp_path, HELIOGRAPH_LOG_BODY="name")

    assert collector.log("mill.ground").body == "mill.ground"
    assert "rye" in collector.log("mill.ground").attributes.values()


def test_invalid_value_is_logged_once_and_leaves_the_default(collector, monkeypatch, caplog):
    monkeypatch.setenv("HELIOGRAPH_LOG_BODY", "names")

    with exporting(collector, MILL) as app:
        app.telemetry.execute("mill.ground", {}, {"grain": "rye"})

    assert caplog.text.count("HELIOGRAPH_LOG_BODY is 'names'") == 1
    assert "rye" in collector.log("mill.ground").body


def test_invalid_value_raises_in_strict_mode(telemetry, monkeypatch):
    monkeypatch.setenv("HELIOGRAPH_LOG_BODY", "names")
    monkeypatch.setenv("HELIOGRAPH_STRICT_VARIABLES", "true")

    with pytest.raises(otel.ConfigurationError, match="HELIOGRAPH_LOG_BODY"):
        otel.instrument(telemetry=telemetry)
