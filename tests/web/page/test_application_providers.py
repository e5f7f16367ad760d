# SPDX-License-Identifier: Apache-2.0
"""The live page of an application that installs its own OpenTelemetry providers."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from tests.support.processes import run_process

PROGRAM = """
import json, sys
from pathlib import Path
from heliograph.web._history import History
from heliograph.web._history.recorder import Recorder

history = History(Path(sys.argv[1]))
early = Recorder(history) if sys.argv[2] == "early" else None

import logging
from opentelemetry import trace
from opentelemetry.logs import set_logger_provider
from opentelemetry.instrumentation.logging.handler import LoggingHandler
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider

resource = Resource.create({"service.name": "shop"})
trace.set_tracer_provider(TracerProvider(resource=resource))
loggers = LoggerProvider(resource=resource)
set_logger_provider(loggers)
recorder = early or Recorder(history)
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
