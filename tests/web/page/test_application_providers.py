# SPDX-License-Identifier: Apache-2.0
"""The live page of an application that installs its own OpenTelemetry providers."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from tests.support.processes import run_process

PROGRAM = """
import json, sys, threading
from pathlib import Path
from heliograph.web._history import History
from heliograph.web._history.recorder import Recorder

history = History(Path(sys.argv[1]))
early = Recorder(history) if sys.argv[2] == "early" else None

import logging
from opentelemetry import trace
from opentelemetry._logs import set_logger_provider
from opentelemetry.instrumentation.logging.handler import LoggingHandler
from opentelemetry.sdk._logs import LoggerProvider
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider

has_span_processor = threading.Event()
has_log_processor = threading.Event()

class Tracers(TracerProvider):
    def add_span_processor(self, processor):
        super().add_span_processor(processor)
        has_span_processor.set()

class Loggers(LoggerProvider):
    def add_log_record_processor(self, processor):
        super().add_log_record_processor(processor)
        has_log_processor.set()

resource = Resource.create({"service.name": "shop"})
trace.set_tracer_provider(Tracers(resource=resource))
loggers = Loggers(resource=resource)
set_logger_provider(loggers)
recorder = early or Recorder(history)
has_span_processor.wait()
has_log_processor.wait()
with trace.get_tracer("shop").start_as_current_span("order"):
    record = logging.LogRecord("shop", 30, "", 0, "late", (), None)
    LoggingHandler(logger_provider=loggers).emit(record)
recorder.close()
found = history.latest(0, {"traces": 9, "kept": 9, "logs": 9, "series": 9})
print(json.dumps([found["traces"][0]["name"], found["logs"][0][1]["body"]]))
"""


@pytest.mark.thorough
def test_provider_data_is_recorded_in_either_setup_order(tmp_path: Path) -> None:
    for when in ("early", "late"):
        command = [sys.executable, "-W", "ignore", "-c", PROGRAM, str(tmp_path / when), when]
        result = run_process(*command)
        assert result.returncode == 0, result.stderr
        assert json.loads(result.stdout) == ["order", "late"]
