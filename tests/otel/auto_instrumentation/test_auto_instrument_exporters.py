# SPDX-License-Identifier: Apache-2.0
"""Auto-instrumentation doesn't observe an SDK exporter, which would cause endless exports."""

from __future__ import annotations

import pytest

from tests.support.exporting import run_script

SCRIPT = """
import logging, sys, requests
from heliograph import otel

class Posting:
    def export(self, spans):
        requests.post(sys.argv[1])
        logging.warning("from the exporter")
        print(*[span.name for span in spans])

bridge = otel.configure(exporters={"traces": Posting}, auto_instrument=True)
requests.get(sys.argv[1])
logging.warning("from the application")
assert bridge.flush(60)
assert bridge.shutdown(60)
"""


@pytest.mark.thorough
def test_requests_and_log_records_of_an_exporter_are_not_exported(collector):
    output = run_script(SCRIPT, collector.http, export_to=collector).stdout

    bodies = [log.body for log in collector.logs]
    assert output.split() == ["GET"]
    assert "from the application" in bodies
    assert "from the exporter" not in bodies
