# SPDX-License-Identifier: Apache-2.0
"""Built-in event handlers: `logging` output, a rotating JSON Lines file, and a console.

Each handler is available as a class, and as a function that takes the class's arguments as its
configuration, for use in handler configuration files:

    heliograph.attach("file", "shop.order.placed", JsonLines("events.jsonl", catalog="shop"))
    heliograph.attach("file", "shop.order.placed", json_line, {"path": "events.jsonl"})
"""

from __future__ import annotations

from heliograph.handlers._console import Console, console_line
from heliograph.handlers._jsonlines import JsonLines, json_line
from heliograph.handlers._log import LogLine, log_line
from heliograph.handlers._log_context import add_context

__all__ = [
    "Console",
    "JsonLines",
    "LogLine",
    "add_context",
    "console_line",
    "json_line",
    "log_line",
]
