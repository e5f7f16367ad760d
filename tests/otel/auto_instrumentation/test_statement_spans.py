# SPDX-License-Identifier: Apache-2.0
"""A statement is traced once if both SQLAlchemy and its driver are instrumented."""

from __future__ import annotations

import pytest

from tests.support.exporting import run_script

pytestmark = pytest.mark.thorough

PROGRAM = """
import sys

from opentelemetry import trace
from opentelemetry.sdk.trace import SpanProcessor
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, ALWAYS_ON, Sampler

from heliograph import otel

class DropFirstSelect(Sampler):
    def should_sample(self, context, trace_id, name, *args, **options):
        delegate = ALWAYS_OFF if name == "select" and not seen else ALWAYS_ON
        if name == "select":
            seen.append(name)
        return delegate.should_sample(context, trace_id, name, *args, **options)

    def get_description(self):
        return "drops the first select"

seen = []
bridge = otel.configure(service_name="till", auto_instrument=True, sampler=DropFirstSelect())
if "processor" in sys.argv:
    trace.get_tracer_provider().add_span_processor(SpanProcessor())

import sqlalchemy

with sqlalchemy.create_engine("sqlite://").connect() as connection:
    connection.execute(sqlalchemy.text("select 1"))
    raw = connection.connection
    raw.cursor().execute("pragma user_version")
    connection.exec_driver_sql("create table orders (number)")
    connection.exec_driver_sql("insert into orders values (?)", [(1,), (2,)])
    assert raw.driver_connection.execute("values (1)").fetchall() == [(1,)]
bridge.shutdown(60)
"""


@pytest.mark.parametrize("arguments", [[], ["processor"]])
def test_driver_only_traces_statements_that_bypass_the_orm(collector, arguments):
    run_script(PROGRAM, *arguments, export_to=collector)

    spans = [(span.source.scope.name.rpartition(".")[2], span.name) for span in collector.spans]
    assert sorted(spans) == [
        ("sqlalchemy", "create"),
        ("sqlalchemy", "insert"),
        ("sqlite3", "pragma"),
        ("sqlite3", "values"),
    ]


def test_driver_metrics_include_the_statements_of_the_orm(collector):
    run_script(PROGRAM, export_to=collector, OTEL_SEMCONV_STABILITY_OPT_IN="database")

    operations = {
        point.attributes["db.operation.name"]
        for metric in collector.metrics
        if metric.name == "db.client.operation.duration"
        for point in metric.points
    }
    assert operations >= {"select", "pragma", "create", "insert", "values"}


CONNECTION_SUBCLASS = """
from heliograph import otel

otel.configure(service_name="till", auto_instrument=True)

import sqlite3

class FormatStyle(sqlite3.Connection):
    def execute(self, sql, parameters=()):
        return super().execute(sql.replace("%s", "?"), parameters)

    def executemany(self, sql, rows):
        return super().executemany(sql.replace("%s", "?"), rows)

connection = sqlite3.connect(":memory:", factory=FormatStyle)
connection.execute("create table orders (number)")
connection.executemany("insert into orders values (%s)", rows=[(1,), (2,)])
print(connection.execute("select * from orders where number > %s", parameters=[1]).fetchall())
"""


def test_sqlite_connection_subclass_keeps_its_overrides(collector):
    assert run_script(CONNECTION_SUBCLASS, export_to=collector).stdout.strip() == "[(2,)]"


def test_sqlite_cursor_is_an_iterator():
    script = """
from heliograph import otel
otel.configure("none", auto_instrument=True)

import sqlite3
cursor = sqlite3.connect(":memory:").cursor()
cursor.execute("select 1")
print(next(cursor))
"""
    assert run_script(script).stdout == "(1,)\n"
