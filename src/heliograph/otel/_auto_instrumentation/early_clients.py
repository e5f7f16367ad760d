# SPDX-License-Identifier: Apache-2.0
"""Warn about message clients that their instrumentation can't reach, because they predate it.

They aren't instrumented afterward, because an application that does so itself would then get every
span twice.
"""

from __future__ import annotations

import gc
import logging
import sys
from typing import Any, Final

from heliograph.otel._auto_instrumentation.missing_instrumentations import globals_of
from heliograph.otel._process.hooks import hook

_log: Final = logging.getLogger("heliograph.otel")
_KAFKA_PACKAGES: Final = ("confluent_kafka", "opentelemetry.")


@hook("existing_objects")
def warn_of_early_kafka_clients() -> None:
    """Warn if the classes that the instrumentation is about to replace are already in use."""
    kafka = sys.modules["confluent_kafka"]
    classes = (kafka.Consumer, kafka.Producer)
    class_ids = {id(kind) for kind in classes}
    users = [subclass.__module__ for kind in classes for subclass in kind.__subclasses__()]
    for name, module in sys.modules.copy().items():
        if not class_ids.isdisjoint(map(id, list(globals_of(module).values()))):
            users.append(name)
    is_imported = any(not name.startswith(_KAFKA_PACKAGES) for name in users)
    if is_imported or not class_ids.isdisjoint(map(id, map(type, gc.get_objects()))):
        _log.warning(
            "confluent_kafka's Consumer or Producer was imported or used before otel.configure, so "
            "it is not traced. Use `import confluent_kafka`, and call `confluent_kafka.Consumer` "
            "or `.Producer` after otel.configure. If you trace them yourself, add confluent_kafka "
            "to OTEL_PYTHON_DISABLED_INSTRUMENTATIONS instead."
        )


@hook("existing_objects")
def warn_of_early_taskiq_brokers(existing: list[Any]) -> None:
    """Warn if one of the `existing` objects is a broker without the tracing middleware."""
    taskiq = sys.modules["taskiq"]
    # taskiq creates this broker when it is imported, but sends its tasks through another one.
    shared = getattr(taskiq, "async_shared_broker", None)
    for broker in existing:
        if isinstance(broker, taskiq.AsyncBroker) and broker is not shared:
            middlewares = [type(middleware).__name__ for middleware in broker.middlewares]
            if "OpenTelemetryMiddleware" not in middlewares:
                _log.warning(
                    "taskiq's %s was created before otel.configure, so it is not traced. "
                    "Call otel.configure first.",
                    type(broker).__name__,
                )
