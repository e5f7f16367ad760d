# SPDX-License-Identifier: Apache-2.0
"""A warning explains the second copy that structlog's instrumentation makes of each line."""

from __future__ import annotations

import pytest

from tests.otel.auto_instrumentation.stub_packages import install_instrumentation
from tests.support.exporting import run_script

pytestmark = pytest.mark.thorough

# Like the real instrumentation, this inserts a processor before the renderer.
INSTRUMENTATION = """
import structlog
from opentelemetry._logs import get_logger

original_configure = structlog.configure

class StructlogProcessor:
    def __call__(self, logger, method, event):
        get_logger("shop").emit(body=event["event"])
        return event

def configure(processors, **options):
    original_configure([*processors[:-1], StructlogProcessor(), processors[-1]], **options)
"""

SERVICE = """
import logging, structlog
import opentelemetry.instrumentation.structlog
from heliograph import otel

otel.configure(auto_instrument=True, exit_timeout=120)
structlog.configure([structlog.processors.JSONRenderer()], logger_factory={factory})
for _ in range(3):
    structlog.get_logger("shop").warning("paid")
    logging.getLogger("library").warning("other")
"""
STDLIB = "structlog.stdlib.LoggerFactory()"


@pytest.mark.parametrize(
    ("factory", "disabled", "copies", "warnings"),
    [
        (STDLIB, "", 2, 1),
        ("logging.getLogger", "", 2, 1),
        ("structlog.PrintLoggerFactory()", "", 1, 0),
        (STDLIB, "structlog", 1, 0),
        (STDLIB, "logging", 1, 0),
    ],
)
def test_warning_is_logged_once_if_lines_are_exported_twice(
    collector, tmp_path, factory, disabled, copies, warnings
):
    install_instrumentation(
        tmp_path,
        "structlog",
        "structlog",
        source=INSTRUMENTATION,
        statement="structlog.configure = configure",
    )

    logged = run_script(
        SERVICE.format(factory=factory),
        export_to=collector,
        cwd=tmp_path,
        OTEL_PYTHON_DISABLED_INSTRUMENTATIONS=disabled,
    ).stderr

    assert [log.body for log in collector.logs].count("paid") == 3 * copies
    assert logged.count("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS") == warnings, logged
