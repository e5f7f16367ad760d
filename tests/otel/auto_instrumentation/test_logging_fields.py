# SPDX-License-Identifier: Apache-2.0
"""The fields of a `logging` record lose no more than their secrets, and each loss is reported."""

from __future__ import annotations

import pytest

from tests.support.exporting import run_script

SCRIPT = """
import builtins, logging, urllib.parse
from heliograph import otel

logging.basicConfig(level="INFO")
otel.configure(auto_instrument=True, disabled_hooks=["instrumentations"], exit_timeout=60)
log = logging.getLogger("desk")
for _ in range(2):
    log.info("opened", extra={"session_id": "hunter2", "otp": 123456})
log.info("answered", extra={"token_rate": 0.5, "token_budget": 4000, "answer": "a" * 9000})
log.info("connected", extra={"broker": urllib.parse.urlsplit("amqp://app:hunter2@mq/orders")})
frozen = getattr(builtins, "frozendict", dict)
log.info(frozen(password="hunter2", has_token=True))
"""


@pytest.mark.thorough
def test_statistics_arrive_and_losses_are_reported(collector):
    completed = run_script(SCRIPT, export_to=collector)

    records = {record.body: record.attributes for record in collector.logs}
    assert records["answered"]["token_rate"] == 0.5
    assert records["answered"]["token_budget"] == 4000
    assert records["answered"]["heliograph.truncated"] == ["answer"]
    assert records["opened"].keys().isdisjoint({"session_id", "otp"})
    assert records["connected"]["broker"] == "amqp://***@mq/orders"
    assert any(fields.get("has_token") is True for fields in records.values())
    assert "hunter2" not in str(records)
    assert completed.stderr.count("session_id") == 1
