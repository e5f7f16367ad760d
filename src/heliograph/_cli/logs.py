# SPDX-License-Identifier: Apache-2.0
"""Logging setup for long-running commands."""

from __future__ import annotations

import json
import logging
import sys
import time

from heliograph._cli.output import JSON_VERSION, Output, escape_json


def log_to(output: Output, command: str) -> None:
    """Write log records as lines: text to standard error, or JSON to standard output."""
    handler = logging.StreamHandler(sys.stdout if output.json else sys.stderr)
    handler.setFormatter(_JsonFormatter(command) if output.json else _TextFormatter())
    logger = logging.getLogger("heliograph")
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)


class _TextFormatter(logging.Formatter):
    """Formats a record as a human-readable line with a UTC timestamp."""

    def __init__(self) -> None:
        super().__init__(
            "%(asctime)s.%(msecs)03dZ %(levelname)-7s %(message)s", "%Y-%m-%dT%H:%M:%S"
        )
        self.converter = time.gmtime


class _JsonFormatter(logging.Formatter):
    """Formats a record as one line of JSON."""

    def __init__(self, command: str) -> None:
        super().__init__()
        self._command = command

    def format(self, record: logging.LogRecord) -> str:
        payload = {
            "version": JSON_VERSION,
            "command": self._command,
            "kind": "event" if hasattr(record, "event") else "log",
            "time": record.created,
            "level": record.levelname.lower(),
        }
        if hasattr(record, "event"):
            for key in ("event", "measurements", "metadata"):
                payload[key] = getattr(record, key)
        else:
            payload["message"] = super().format(record)  # includes the stack trace, if any
        return escape_json(json.dumps(payload, ensure_ascii=False, default=str))
