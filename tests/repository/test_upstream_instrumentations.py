# SPDX-License-Identifier: Apache-2.0
"""These tests fail when OpenTelemetry adds a library or an instrumentation.

Auto-instrumentation enables whatever is installed, so try each new one before you list it here or
in `LIBRARIES`. Check that it is enabled, and exports neither duplicates nor sensitive values.
"""

from __future__ import annotations

from opentelemetry.instrumentation.bootstrap_gen import default_instrumentations, libraries

from heliograph._util.distributions import normalize_name
from heliograph.otel._auto_instrumentation.missing_instrumentations import LIBRARIES

# Libraries that `LIBRARIES` lists under a module with another name.
DISTRIBUTIONS = {
    "cassandra-driver",
    "grpcio",
    "kafka-python",
    "mysql-connector-python",
    "mysqlclient",
    "psycopg2-binary",
    "scylla-driver",
    "tortoise-orm",
}
# Tortoise's instrumentation requires it, but doesn't trace it.
NOT_TRACED = {"pydantic"}
# Instrumentations that heliograph never recommends.
NOT_RECOMMENDED = {
    "asgi",
    "asyncclick",
    "asyncio",
    "boto3sqs",
    "click",
    "dbapi",
    "exceptions",
    "jinja2",
    "logging",
    "sqlite3",
    "structlog",
    "system-metrics",
    "threading",
    "urllib",
    "vertexai",
    "wsgi",
}
# OpenTelemetry's list still has these superseded packages.
SUCCESSORS = {"openai-v2": "genai-openai"}


def instrumentation_name(requirement: str) -> str:
    name = normalize_name(requirement).removeprefix("opentelemetry-instrumentation-")
    return SUCCESSORS.get(name, name)


def test_every_instrumentation_is_known() -> None:
    offered = [*default_instrumentations, *(row["instrumentation"] for row in libraries)]

    assert set(map(instrumentation_name, offered)) == {*LIBRARIES.values(), *NOT_RECOMMENDED}


def test_every_library_of_a_recommended_instrumentation_is_known() -> None:
    supported = {
        normalize_name(row["library"])
        for row in libraries
        if instrumentation_name(row["instrumentation"]) in LIBRARIES.values()
    }

    assert supported - {*map(normalize_name, LIBRARIES), *DISTRIBUTIONS, *NOT_TRACED} == set()
