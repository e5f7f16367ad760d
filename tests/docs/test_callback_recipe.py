# SPDX-License-Identifier: Apache-2.0
"""The core guide's spans across callbacks, as a collector receives them."""

from __future__ import annotations

import re

import pytest

from tests.support.exporting import run_script
from tests.support.processes import REPOSITORY

UPLOADS = """
from heliograph import otel

otel.configure(exit_timeout=60)
for user in ("alice", "bob"):
    with heliograph.bind(user=user):
        on_started(f"{user}.csv")
with heliograph.bind(user="carol", cart="C-3"):
    on_finished("alice.csv", TimeoutError())
    on_finished("bob.csv")
"""


@pytest.mark.medium
def test_each_upload_is_a_trace_with_the_fields_bound_at_its_start(collector, tmp_path):
    guide = (REPOSITORY / "docs/core/events.md").read_text(encoding="utf-8")
    blocks = re.findall(r"(?s)```python\n(.*?)```", guide)
    [recipe] = [block for block in blocks if "def on_finished(" in block]

    run_script(recipe + UPLOADS, export_to=collector, cwd=tmp_path)

    spans = {span.attributes["user"]: span for span in collector.spans}
    assert spans.keys() == {"alice", "bob"}
    assert spans["alice"].trace_id != spans["bob"].trace_id
    [failure] = [log for log in collector.logs if log.trace_id == spans["alice"].trace_id]
    assert failure.attributes["user"] == "alice"
    assert "cart" not in failure.attributes
