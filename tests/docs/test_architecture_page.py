# SPDX-License-Identifier: Apache-2.0
"""A span passes through the modules in the order that the architecture page lists."""

from __future__ import annotations

import re
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from types import FrameType

import pytest

import heliograph
from heliograph import Telemetry, otel
from tests.support.bakery import bakery_catalog
from tests.support.scripted_collector import serve_otlp_http
from tests.support.timeouts import WAIT_TIMEOUT_S

SOURCE = Path(heliograph.__file__).parent
PAGE = SOURCE.parents[1] / "docs" / "contributing" / "architecture.md"


@pytest.mark.medium
@pytest.mark.parametrize("buffered", [False, True])
def test_span_passes_through_the_documented_modules_in_order(
    buffered: bool, telemetry: Telemetry, start_export: Callable[..., otel.Bridge], tmp_path: Path
) -> None:
    sections = dict(part.split("\n", 1) for part in PAGE.read_text("utf-8").split("\n## "))
    export_path, buffer_path = sections["Export path"], sections["Disk buffer path"]
    listed = re.findall(r"^\| `(heliograph/.*?)`", export_path, re.MULTILINE)
    if buffered:
        listed[-2:-2] = re.findall(r"^\| `(heliograph/.*?)`", buffer_path, re.MULTILINE)
    passed: dict[str, None] = {}
    emitting = threading.current_thread()

    def record_call(frame: FrameType, event: str, _: object) -> None:
        file = Path(frame.f_code.co_filename)
        # Background threads also wake up periodically, so ignore them until the span is queued.
        thread = threading.current_thread()
        ready = thread is emitting or "heliograph/otel/delivery/export_queues.py" in passed
        ready = ready and thread.name != "heliograph-store"
        if event == "call" and ready and file.is_relative_to(SOURCE):
            passed[file.relative_to(SOURCE.parent).as_posix()] = None

    with serve_otlp_http() as receiver:
        threading.setprofile(record_call)
        bridge = start_export(
            receiver,
            bakery_catalog(),
            signals=["traces"],
            batch_size=1,
            disk_buffer=tmp_path if buffered else None,
        )
        threading.setprofile(None)  # only affects new threads
        bridge.flush(WAIT_TIMEOUT_S)
        passed.clear()
        sys.setprofile(record_call)
        with telemetry.span("bakery.bake", {"oven": "stone"}):
            pass
        sys.setprofile(None)
        receiver.wait_until(lambda: bool(receiver.accepted("traces")))
        bridge.shutdown(WAIT_TIMEOUT_S)

    assert [module for module in passed if module in listed] == listed
