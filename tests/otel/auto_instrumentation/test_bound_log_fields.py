# SPDX-License-Identifier: Apache-2.0
"""A bound field has one attribute name in all log records, and never loses a line."""

from __future__ import annotations

import pytest

from tests.otel.auto_instrumentation.stub_packages import install_instrumentation
from tests.support.exporting import run_script

pytestmark = pytest.mark.thorough

STRUCTLOG = """
import logging, uuid
import structlog
from opentelemetry._logs import get_logger
from opentelemetry.instrumentation.logging.handler import LoggingHandler
import heliograph
from heliograph import otel
from heliograph.catalog import Catalog, load_text
from heliograph.handlers import add_context

catalog = load_text('''
catalog: shop
version: 1.0.0
brief: A shop
fields:
  tenant: {type: string, brief: Tenant, attribute: shop.tenant, context: local}
  order: {type: string, brief: Order, attribute: shop.order, context: local}
''')
otel.configure(auto_instrument=True, catalogs=Catalog([catalog]), exit_timeout=120)
handler = LoggingHandler()
handler.addFilter(lambda record: True)
logging.getLogger("filtered").addHandler(handler)

def log_with(renderer, name="shop"):
    return structlog.wrap_logger(logging.getLogger(name), [add_context, renderer])

def emit(logger, method, line):  # as the instrumentation's processor does
    get_logger("shop").emit(body=line.pop("event"), attributes=line)
    raise structlog.DropEvent

as_json = structlog.processors.JSONRenderer()
with heliograph.bind(tenant="acme", order=uuid.UUID(int=17)):
    log_with(as_json).warning("json")
    log_with(as_json, "filtered").warning("filtered")
    log_with(structlog.stdlib.ProcessorFormatter.wrap_for_formatter).warning("dictionary")
    log_with(as_json).warning("overridden", tenant="partner")
import opentelemetry.instrumentation.structlog
with heliograph.bind(tenant="acme", order=str(uuid.UUID(int=17))):
    log_with(emit).warning("instrumented")
"""


def test_structlog_lines_have_the_declared_attributes(collector, tmp_path):
    install_instrumentation(tmp_path, "structlog")

    run_script(STRUCTLOG, export_to=collector, cwd=tmp_path)

    lines = {record.body: record.attributes for record in collector.logs}
    assert lines["overridden"]["tenant"] == "partner"
    for body in "json", "filtered", "dictionary", "instrumented":
        assert lines[body]["shop.tenant"] == "acme"
        assert lines[body]["shop.order"].endswith("0011")
        assert lines[body].keys().isdisjoint({"tenant", "order"})


PICKLING = """
import dataclasses, decimal, logging, multiprocessing, pickle, queue, threading
from logging.handlers import QueueHandler, SocketHandler
import heliograph
from heliograph import otel

@dataclasses.dataclass
class Customer:
    name: str
    password: str
    lock: object

class Recording(SocketHandler):
    def send(self, data):
        received.append(logging.makeLogRecord(pickle.loads(data[4:])))

otel.configure("none")
received, remote, local = [], multiprocessing.Queue(), queue.Queue()
handlers = [QueueHandler(remote), Recording("localhost", 0), QueueHandler(local)]
logging.basicConfig(handlers=handlers, format="{customer.name} {message}", style="{")
customer = Customer("Ada", "hunter2", threading.Lock())
with heliograph.bind(customer=customer, amount=decimal.Decimal(5)):
    logging.error("declined")

assert local.get_nowait().customer is customer
assert received, "the socket's record is lost"
for record in received[0], remote.get():
    assert record.getMessage().endswith("declined")
    assert record.amount == decimal.Decimal(5)
    assert "Ada" in record.customer and "hunter2" not in record.customer, record.customer
"""


def test_object_that_cannot_be_pickled_reaches_another_process_as_text(tmp_path):
    assert run_script(PICKLING, cwd=tmp_path).stderr == ""
