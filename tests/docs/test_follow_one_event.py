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
@pytest.mark.parametrize("keeps", [False, True])
def test_an_event_passes_these_modules_in_order(
    keeps: bool, telemetry: Telemetry, start_export: Callable[..., otel.Bridge], tmp_path: Path
) -> None:
    sections = dict(part.split("\n", 1) for part in PAGE.read_text("utf-8").split("\n## "))
    way, with_keep = sections["Export path"], sections["Disk buffer path"]
    listed = re.findall(r"^\| `(heliograph/.*?)`", way, re.MULTILINE)
    if keeps:
        listed[-2:-2] = re.findall(r"^\| `(heliograph/.*?)`", with_keep, re.MULTILINE)
    passed: dict[str, None] = {}
    emitting = threading.current_thread()

    def note(frame: FrameType, event: str, _: object) -> None:
        file = Path(frame.f_code.co_filename)
        # Other threads look around now and then, before it is their turn and after.
        thread = threading.current_thread()
        ready = thread is emitting or "heliograph/otel/delivery/export_queues.py" in passed
        ready = ready and thread.name != "heliograph-store"
        if event == "call" and ready and file.is_relative_to(SOURCE):
            passed[file.relative_to(SOURCE.parent).as_posix()] = None

    with serve_otlp_http() as receiver:
        threading.setprofile(note)
        bridge = start_export(
            receiver,
            bakery_catalog(),
            signals=["traces"],
            batch_size=1,
            keep=tmp_path if keeps else None,
        )
        threading.setprofile(None)  # type: ignore[arg-type] # of the threads that begin from now on
        bridge.flush(WAIT_TIMEOUT_S)
        passed.clear()
        sys.setprofile(note)
        with telemetry.span("bakery.bake", {"oven": "stone"}):
            pass
        sys.setprofile(None)
        receiver.wait_until(lambda: bool(receiver.accepted("traces")))
        bridge.shutdown(WAIT_TIMEOUT_S)

    assert [each for each in passed if each in listed] == listed
