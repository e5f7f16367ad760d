# SPDX-License-Identifier: Apache-2.0
"""Kafka clients and taskiq brokers from before `configure` get a warning, and others don't."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.otel.auto_instrumentation.stub_packages import install_instrumentation
from tests.support.exporting import run_script

pytestmark = pytest.mark.thorough

CONFIGURE = """
from heliograph import otel
otel.configure("none", auto_instrument=True)
"""

KAFKA = """
class Consumer: pass
class Producer: pass
class SerializingProducer(Producer): pass
"""
KAFKA_INSTRUMENTATION = """
import confluent_kafka
from confluent_kafka import Consumer, Producer

class TracedProducer(Producer): pass
"""


@pytest.mark.parametrize(
    ("before", "after", "warnings"),
    [
        ("from confluent_kafka import Consumer", "", 1),
        ("import confluent_kafka; clients = [confluent_kafka.Producer()]", "", 1),
        ("import confluent_kafka\nclass Mailer(confluent_kafka.Producer): pass", "", 1),
        ("import confluent_kafka", "confluent_kafka.Producer()", 0),
        ("", "from confluent_kafka import Producer", 0),
    ],
    ids=["class", "instance", "subclass", "module", "later import"],
)
def test_untraced_kafka_client_is_reported(
    tmp_path: Path, before: str, after: str, warnings: int
) -> None:
    (tmp_path / "confluent_kafka.py").write_text(KAFKA, encoding="utf-8")
    install_instrumentation(
        tmp_path,
        "confluent_kafka",
        "confluent_kafka",
        source=KAFKA_INSTRUMENTATION,
        statement="confluent_kafka.Producer = TracedProducer; print('enabled')",
    )

    completed = run_script(before + CONFIGURE + after, PYTHONPATH=str(tmp_path))

    assert completed.stdout == "enabled\n"
    assert completed.stderr.count("before otel.configure") == warnings
    assert "unavailable" not in completed.stderr


TASKIQ = """
class AsyncBroker:
    def __init__(self, *middlewares):
        self.middlewares = middlewares

class InMemoryBroker(AsyncBroker): pass
class OpenTelemetryMiddleware: pass

async_shared_broker = AsyncBroker()
"""


@pytest.mark.parametrize(
    ("before", "warnings"),
    [
        ("broker = taskiq.InMemoryBroker()", 1),
        ("broker = taskiq.InMemoryBroker(taskiq.OpenTelemetryMiddleware())", 0),
        ("", 0),
    ],
    ids=["untraced", "traced by the application", "only the shared broker"],
)
def test_untraced_taskiq_broker_is_reported(tmp_path: Path, before: str, warnings: int) -> None:
    (tmp_path / "taskiq.py").write_text(TASKIQ, encoding="utf-8")
    install_instrumentation(tmp_path, "taskiq", "taskiq")

    completed = run_script(f"import taskiq\n{before}{CONFIGURE}", PYTHONPATH=str(tmp_path))

    assert completed.stdout == "taskiq\n"
    assert completed.stderr.count("before otel.configure") == warnings
    assert "unavailable" not in completed.stderr
