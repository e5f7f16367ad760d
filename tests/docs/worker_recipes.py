# SPDX-License-Identifier: Apache-2.0
"""The manual's recipes for gevent and Kafka, with the real packages.

Each test compares the IDs that arrive with those that were emitted, across several export
intervals. Only the environment of `.ci/recipes` has confluent-kafka, so this file is named to
escape collection.
"""

from __future__ import annotations

import secrets
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka
import pytest

from tests.docs.loopback import fail_unless_loopback_only
from tests.docs.page_runner import read_blocks, write_program
from tests.support.exporting import PROCESS_TIMEOUT_S, run_script, running_app
from tests.support.processes import BIN, run_process
from tests.support.scripted_collector import ScriptedCollector, serve_otlp_http

pytestmark = pytest.mark.slow

FRAMEWORKS = "opentelemetry/frameworks.md"
COLLECTOR_LATENCY_S = 0.05
SHORT_INTERVALS = {"OTEL_BSP_SCHEDULE_DELAY": "100", "OTEL_BLRP_SCHEDULE_DELAY": "100"}
ROUNDS = 10


@pytest.fixture(autouse=True)
def require_loopback_only():
    fail_unless_loopback_only(".ci/recipes")


def assert_each_arrived_once(kind, emitted, received):
    duplicated = (Counter(received) - Counter(set(received))).total()
    lost = len(set(emitted) - set(received))
    print(f"{kind}: {len(emitted)} emitted, {duplicated} duplicated, {lost} lost")
    assert sorted(received) == sorted(emitted)


class SlowCollector(ScriptedCollector):
    def handle_request(self, signal, headers, body):
        time.sleep(COLLECTOR_LATENCY_S)
        return super().handle_request(signal, headers, body)


GEVENT_SHOP = """
from gevent import monkey

monkey.patch_all()

import time

from opentelemetry.trace import get_current_span

import heliograph
from heliograph import otel

otel.configure(service_name="shop", exit_timeout=20)


def app(environ, start_response):
    with heliograph.span("shop.order"):
        time.sleep(0.01)
        heliograph.execute("shop.paid")
        start_response("200 OK", [])
        return [b"%016x" % get_current_span().get_span_context().span_id]
"""


def test_preloaded_gevent_workers_export_each_item_once(tmp_path):
    (tmp_path / "shop.py").write_text(GEVENT_SHOP, "utf-8")
    command = "gunicorn shop:app -b 127.0.0.1:{port} -w 2 -k gevent --preload"

    with (
        serve_otlp_http(receiver=SlowCollector()) as receiver,
        running_app(command, cwd=tmp_path, export_to=receiver, **SHORT_INTERVALS) as server,
        ThreadPoolExecutor(4) as clients,
    ):
        # A request takes at least 10 ms, so these span at least 50 export intervals.
        emitted = list(clients.map(server.request, ["/"] * 2000))
        assert server.stop() == 0
        output = server.output()

    for signal in ("traces", "logs"):
        received = [item.span_id.hex() for item in receiver.accepted(signal)]
        assert_each_arrived_once(signal, emitted, received)
    assert "Traceback" not in output


class MockCluster:
    """librdkafka's built-in brokers, which run for as long as the producer that starts them."""

    def __init__(self):
        self._producer = confluent_kafka.Producer({"test.mock.num.brokers": 1})
        (broker,) = self._producer.list_topics("mail", timeout=PROCESS_TIMEOUT_S).brokers.values()
        self.address = f"{broker.host}:{broker.port}"

    def send(self, value, headers=None):
        self._producer.produce("mail", value, partition=0, headers=headers)
        assert self._producer.flush(PROCESS_TIMEOUT_S) == 0


def spans_named(collector, name):
    return [span for span in collector.spans if span.name == name]


def send_in_rounds(cluster, collector, span_name):
    """Send messages, wait for an export after every ten, and return their trace IDs."""
    trace_ids = []
    for _ in range(ROUNDS):
        for _ in range(10):
            trace_id = secrets.token_hex(16)
            cluster.send(trace_id, {"traceparent": f"00-{trace_id}-{'1' * 16}-01"})
            trace_ids.append(trace_id)
        collector.wait_until(lambda: len(spans_named(collector, span_name)) >= len(trace_ids))
    return trace_ids


def test_kafka_consumer_continues_each_trace_and_stops_on_sigterm(tmp_path, collector):
    (tmp_path / "mill").mkdir()
    (tmp_path / "mill.yaml").write_text(read_blocks(FRAMEWORKS, "yaml")[0], "utf-8")
    generate = ("catalog", "python", "mill.yaml", "--output", "mill/events.py")
    assert run_process(BIN / "heliograph", *generate, cwd=tmp_path).returncode == 0
    write_program(FRAMEWORKS, "mill/consumer.py", tmp_path)
    cluster = MockCluster()
    variables = {"KAFKA_SERVERS": cluster.address, **SHORT_INTERVALS}

    with running_app(
        "python -um mill.consumer", cwd=tmp_path, export_to=collector, **variables
    ) as consumer:
        cluster.send("a message without headers")
        consumer.wait_for_output("Sending mail")
        first = collector.span("mill.task")
        emitted = send_in_rounds(cluster, collector, "mill.task")
        consumer.wait_for_output("Sending mail", len(emitted) + 1)
        assert consumer.stop() == 0

    received = [span.trace_id for span in collector.spans]
    assert_each_arrived_once("traces", [first.trace_id, *emitted], received)
    assert first.parent_id is None
    offsets = {span.trace_id: span.attributes["offset"] for span in collector.spans}
    assert [offsets[trace_id] for trace_id in emitted] == list(range(1, len(emitted) + 1))


# Only some messages bind a field, and without `with`.
INSTRUMENTED_CONSUMER = """
import logging, os, signal, threading
import confluent_kafka
import heliograph
from heliograph import otel

stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
otel.configure(service_name="mill", auto_instrument=True, exit_timeout=20)
logging.basicConfig(filename="mill.log")
heliograph.bind(region="north").keep()
settings = {"bootstrap.servers": os.environ["KAFKA_SERVERS"], "group.id": "mill"}
consumer = confluent_kafka.Consumer(settings | {"auto.offset.reset": "earliest"})
consumer.subscribe(["mail"])
while not stopping.is_set():
    if (message := consumer.poll(0.1)) is not None:
        if message.offset() % 3 == 0:
            heliograph.bind(tenant=message.value().decode())
        logging.warning(message.value().decode())
consumer.close()
"""


def test_instrumented_kafka_messages_only_have_their_own_fields(tmp_path, collector):
    cluster = MockCluster()
    variables = {"KAFKA_SERVERS": cluster.address, **SHORT_INTERVALS}

    with running_app(
        ["python", "-c", INSTRUMENTED_CONSUMER], cwd=tmp_path, export_to=collector, **variables
    ) as consumer:
        emitted = send_in_rounds(cluster, collector, "mail process")
        assert consumer.stop() == 0
        assert "otel.configure" not in consumer.output()

    spans = spans_named(collector, "mail process")
    assert_each_arrived_once("traces", emitted, [span.links[0].trace_id for span in spans])
    assert_each_arrived_once("logs", emitted, [log.body for log in collector.logs])
    expected = {key: None if offset % 3 else key for offset, key in enumerate(emitted)}
    tenants = {span.links[0].trace_id: span.attributes.get("tenant") for span in spans}
    print(f"messages with a wrong tenant: {len(tenants.items() - expected.items())}")
    assert tenants == expected
    assert {log.body: log.attributes.get("tenant") for log in collector.logs} == expected
    assert {span.attributes["region"] for span in spans} == {"north"}


@pytest.mark.parametrize(
    "statement",
    [
        "from confluent_kafka import Producer",
        "import confluent_kafka; clients = [confluent_kafka.Producer({})]",
    ],
    ids=["class", "instance"],
)
def test_kafka_client_from_before_configure_is_reported(statement):
    configure = "from heliograph import otel; otel.configure('none', auto_instrument=True)"

    assert run_script(f"{statement}\n{configure}").stderr.count("before otel.configure") == 1
