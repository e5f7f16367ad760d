# SPDX-License-Identifier: Apache-2.0
"""Log formats can use OpenTelemetry's trace correlation fields."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.exporting import run_script

PROGRAM = """
import io, logging, logging.handlers, queue, sys, threading
import heliograph
from heliograph import otel
from opentelemetry import trace

NAMES = ("otelTraceID", "otelSpanID", "otelTraceSampled", "otelServiceName")
lines = io.StringIO()
handler = logging.StreamHandler(lines)
handler.setFormatter(logging.Formatter("|".join(f"%({name})s" for name in NAMES) + "|%(message)s"))
log = logging.getLogger("shop")
log.setLevel("INFO")
log.propagate = False
log.addHandler(handler)
waiting = logging.handlers.MemoryHandler(10, target=handler)

def taken():
    text = lines.getvalue()
    lines.seek(0); lines.truncate()
    return text.splitlines()

log.info("before")
assert taken() == ["0|0|False||before"], taken()
log.handlers[:] = [waiting]
log.info("early")
otel.configure("none", service_name="shop", catalogs="heliograph", auto_instrument=AUTO_INSTRUMENT)
waiting.flush()
assert taken()[0].endswith("|early")
log.handlers[:] = [handler]

log.info("outside")
assert taken() == ["0|0|False|shop|outside"]

with trace.get_tracer("x").start_as_current_span("x") as span:
    context = span.get_span_context()
    ids = f"{context.trace_id:032x}|{context.span_id:016x}|True|shop"
    ids = ids if AUTO_INSTRUMENT else "0|0|False|shop"
    log.info("inside")
    assert taken() == [f"{ids}|inside"]

    # A queue's thread writes the line after the request.
    records = queue.SimpleQueue()
    log.handlers[:] = [logging.handlers.QueueHandler(records)]
    log.info("queued")
thread = threading.Thread(target=lambda: handler.handle(records.get()))
thread.start(); thread.join()
assert taken() == [f"{ids}|queued"]

log.handlers[:] = [handler]
for style, field in (("{", "{otelTraceID} {message}"), ("$", "$otelTraceID $message")):
    handler.setFormatter(logging.Formatter(field, style=style))
    handler.handle(logging.makeLogRecord({"msg": "made"}))
    assert taken() == ["0 made"]

# Bound fields are there for formatters, and `extra` may have the same name.
handler.setFormatter(logging.Formatter("%(tenant)s %(message)s", defaults={"tenant": "-"}))
log.info("free")
with heliograph.bind(tenant="acme", name="x"):
    log.info("bound")
    log.info("own", extra={"tenant": "ajax"})
assert taken() == ["- free", "acme bound", "ajax own"]

# What another name lacks is still reported.
handler.setFormatter(logging.Formatter("%(nothing)s %(message)s"))
sys.stderr = io.StringIO()
log.info("lost")
assert "Formatting field not found" in sys.stderr.getvalue() and taken() == []
"""


@pytest.mark.medium
@pytest.mark.parametrize("auto_instrument", [True, False])
def test_format_with_trace_fields_never_loses_a_line(auto_instrument: bool, tmp_path: Path) -> None:
    said = run_script(PROGRAM.replace("AUTO_INSTRUMENT", str(auto_instrument)), cwd=tmp_path).stderr

    assert "Logging error" not in said


CORRELATED = """
import logging
from heliograph import otel
otel.configure("none", service_name="shop", catalogs="heliograph", auto_instrument=True)
logging.getLogger("shop").info("placed")
"""


@pytest.mark.medium
def test_log_correlation_variable_sets_a_format(tmp_path: Path) -> None:
    said = run_script(CORRELATED, cwd=tmp_path, OTEL_PYTHON_LOG_CORRELATION="true").stderr
    chosen = run_script(
        CORRELATED,
        cwd=tmp_path,
        OTEL_PYTHON_LOG_CORRELATION="true",
        OTEL_PYTHON_LOG_FORMAT="%(otelServiceName)s: %(message)s",
        OTEL_PYTHON_LOG_LEVEL="info",
    ).stderr

    place = "[trace_id=0 span_id=0 resource.service.name=shop trace_sampled=False]"
    assert f"INFO [shop] [<string>:5] {place} - placed" in said
    assert "shop: placed\n" in chosen
    assert run_script(CORRELATED, cwd=tmp_path).stderr == ""
