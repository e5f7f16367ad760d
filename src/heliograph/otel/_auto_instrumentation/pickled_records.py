# SPDX-License-Identifier: Apache-2.0
"""Keep a bound object that can't be pickled from losing a record on its way to another process.

The object is replaced with its text just before a handler pickles the record, so that filters,
formatters and other handlers still get the object itself.
"""

from __future__ import annotations

import logging
import pickle
from copy import copy
from functools import wraps
from typing import Any, Final
lazy from logging.handlers import QueueHandler, SocketHandler

from heliograph.catalog._redaction.bound_rules import current_redactor
from heliograph.catalog._redaction.lazy_values import INERT_TYPES
from heliograph.otel._auto_instrumentation.logging_routes import sends_to_another_process

_HANDLED_ATTRIBUTES: Final = ("msg", "args", "exc_info")  # the handlers convert these themselves


def patch_pickling_handlers() -> None:
    """Patch the handlers of the standard library that send records to another process."""
    _patch(QueueHandler, "enqueue")
    _patch(SocketHandler, "makePickle")


def _patch(handler_class: type, name: str) -> None:
    send = getattr(handler_class, name)

    @wraps(send)
    def send_picklable(self: logging.Handler, record: Any) -> Any:
        if isinstance(record, logging.LogRecord) and sends_to_another_process(self):
            record = _with_picklable_fields(record)
        return send(self, record)

    setattr(handler_class, name, send_picklable)


def _with_picklable_fields(record: logging.LogRecord) -> logging.LogRecord:
    for name, value in vars(record).copy().items():
        if type(value) in INERT_TYPES or name in _HANDLED_ATTRIBUTES:
            continue
        try:
            pickle.dumps(value)
        except Exception:  # noqa: BLE001 - the object's methods can raise anything
            scanner = current_redactor().values
            record = copy(record)
            vars(record)[name] = str(scanner.value(scanner.simplify(value)))
    return record
