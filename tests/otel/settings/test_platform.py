# SPDX-License-Identifier: Apache-2.0
"""A service starts even if its platform sets invalid environment variables."""

from __future__ import annotations

import pytest

from tests.support.exporting import run_script
from tests.support.scripted_collector import ScriptedCollector

SERVICE = """
import heliograph
from heliograph import otel

headers = {}
with otel.configure(auto_instrument=True, exit_timeout=60), heliograph.span("modboss.read"):
    heliograph.propagator().inject(headers)
print("it runs, and sends", *headers)
"""
INVALID_VARIABLES = {
    "OTEL_PROPAGATORS": "tracecontext,b3",
    "OTEL_EXPORTER_OTLP_TIMEOUT": "10",
    "OTEL_METRICS_EXEMPLAR_FILTER": "sometimes",
    "OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT": "many",
    "HELIOGRAPH_CATALOGS": "missing.yaml",
}

# OpenTelemetry raises whenever a library asks for one of these.
PROVIDERS = {f"OTEL_PYTHON_{kind}_PROVIDER": "none" for kind in ("TRACER", "METER", "LOGGER")}


@pytest.mark.thorough
def test_invalid_variables_are_logged_and_the_export_continues(
    receiver: ScriptedCollector,
) -> None:
    service = run_script(SERVICE, export_to=receiver, **INVALID_VARIABLES, **PROVIDERS)

    assert service.stdout == "it runs, and sends traceparent\n", service.stderr
    assert [span.name for span in receiver.accepted("traces")] == ["modboss.read"]
    assert {name for name in INVALID_VARIABLES if f"{name} " in service.stderr} == set(
        INVALID_VARIABLES
    )


@pytest.mark.thorough
def test_missing_provider_disables_its_signal() -> None:
    code = "from heliograph import otel; print(otel.instrument().catalog.documents != ())"
    service = run_script(code, **PROVIDERS)

    assert service.stdout == "True\n", service.stderr
    for name, signal in zip(PROVIDERS, ("traces", "metrics", "logs"), strict=True):
        assert f"{name} is 'none', which can't be loaded;" in service.stderr
        assert f"Until then, no {signal} are exported" in service.stderr


CONFIGURE_AT_EXIT = """
import atexit
from opentelemetry.sdk.trace import TracerProvider
from heliograph import otel

on = otel.instrument(tracer_provider=TracerProvider(), signals=["traces"])

@atexit.register
def end():
    print(on.flush().status, on.health().open_spans, otel.configure("none").flush().status)
"""


@pytest.mark.thorough
def test_exit_handler_can_flush_and_configure() -> None:
    program = run_script(CONFIGURE_AT_EXIT)

    assert program.stdout == "ok 0 ok\n"
    assert "Traceback" not in program.stderr


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["OTEL_PROPAGATORS", "HELIOGRAPH_CATALOGS"])
def test_strict_mode_raises_for_invalid_variables(name: str) -> None:
    service = run_script(
        SERVICE,
        export_to="none",
        exit_code=1,
        HELIOGRAPH_STRICT_VARIABLES="true",
        **{name: INVALID_VARIABLES[name]},
    )

    error = service.stderr.splitlines()[-1]
    assert error.startswith(("OTEL_PROPAGATORS is ", "heliograph.catalog.errors.CatalogError"))


@pytest.mark.thorough
def test_propagator_names_are_case_insensitive() -> None:
    service = run_script(
        SERVICE,
        export_to="none",
        HELIOGRAPH_STRICT_VARIABLES="true",
        OTEL_PROPAGATORS="TraceContext, BAGGAGE",
    )

    assert service.stdout == "it runs, and sends traceparent\n", service.stderr
