# SPDX-License-Identifier: Apache-2.0
"""A web page sends to the receiver by the official JavaScript SDK, in a real browser."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph.apps.collect import Batch, Receiver
from tests.apps.demo.browser import Browser
from tests.cli.test_verdict import node_modules  # noqa: F401 - a fixture
from tests.cli.web_page import page_of


@pytest.mark.slow
def test_a_page_of_this_machine_exports_its_spans(
    node_modules: Path,  # noqa: F811 - a fixture
    chromium: Browser,
) -> None:
    batches: list[Batch] = []
    with Receiver(batches.append) as receiver, page_of(node_modules) as address:
        with chromium.page(f"{address}?to=http://{receiver.http}") as page:
            page.wait("document.title === 'sent'")
        assert receiver.intake.refused == {}

    assert [span.name for batch in batches for span in batch.spans] == ["shop.checkout"]
