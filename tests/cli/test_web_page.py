# SPDX-License-Identifier: Apache-2.0
"""A web page sends to the receiver by the official JavaScript SDK, in a real browser."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph.apps.collect import Batch, Receiver
from tests.apps.demo.browser import Browser
from tests.cli.browser_sdk_page import serve_sdk_page


@pytest.mark.slow
def test_a_page_of_this_machine_exports_its_spans(node_modules: Path, chromium: Browser) -> None:
    batches: list[Batch] = []
    with Receiver(batches.append) as receiver, serve_sdk_page(node_modules) as address:
        with chromium.page(f"{address}?to=http://{receiver.http}") as page:
            page.wait("document.title === 'sent'")
        assert receiver.intake.refused == {}

    assert [span.name for batch in batches for span in batch.spans] == ["shop.checkout"]
