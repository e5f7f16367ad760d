# SPDX-License-Identifier: Apache-2.0
"""The manual's recipes for loguru and for workers export each record once."""

from __future__ import annotations

import pytest

from tests.docs.page_runner import CODE_BLOCK
from tests.support.exporting import run_script
from tests.support.processes import REPOSITORY

CONFIGURE = """
import logging
from loguru import logger
from heliograph import otel

otel.configure(auto_instrument=True, exit_timeout=60)
logging.root.setLevel("INFO")
"""
INTERCEPT = """
class InterceptHandler(logging.Handler):
    def emit(self, record):
        renamed = logger.patch(lambda entry: entry.update(name=record.name))
        renamed.log(record.levelname, record.getMessage())

def patch(record):
    record["message"] = record["message"].replace("ann", "***")

logger.configure(patcher=patch)
logging.root.addHandler(InterceptHandler())
"""
LOG = """
def charge(card):
    raise KeyError(len(card))

logging.getLogger("library").info("connected as ann")
logger.info("sold {name}", name="tea", password="hunter2")
try:
    charge("4111" + "-1111")
except KeyError:
    logger.exception("declined")
"""


def recipe(page, heading):
    """Return the first code block after a heading."""
    text = (REPOSITORY / "docs" / page).read_text("utf-8")
    return CODE_BLOCK.findall(text.partition(heading)[2])[0][1]


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("setup", "user"), [("", "ann"), (INTERCEPT, "***")], ids=["direct", "intercepted"]
)
def test_loguru_recipe_exports_each_record_once(collector, tmp_path, setup, user):
    script = tmp_path / "shop.py"
    script.write_text(CONFIGURE + setup + recipe("core/context.md", "### Loguru") + LOG, "utf-8")

    completed = run_script(script, export_to=collector)

    logs = [log for log in collector.logs if log.source.scope.name in {"__main__", "library"}]
    attributes = {log.body: log.attributes for log in logs}
    assert len(logs) == len(attributes)
    assert attributes.keys() == {"order placed", f"connected as {user}", "sold tea", "declined"}
    assert attributes["order placed"]["tenant"] == "acme"
    assert attributes["declined"]["exception.type"] == "KeyError"
    assert "4111-1111" not in repr(collector.logs)
    assert "hunter2" not in repr(collector.logs)
    assert "Logging error" not in completed.stderr


@pytest.mark.slow
@pytest.mark.parametrize("start_method", ["fork", "forkserver", "spawn"])
def test_record_that_a_worker_forwards_is_exported_once(collector, tmp_path, start_method):
    script = tmp_path / "shared_log.py"
    selection = (
        f"import multiprocessing\nmultiprocessing.set_start_method({start_method!r}, True)\n"
    )
    program = recipe("opentelemetry/frameworks.md", "### Logging through")
    script.write_text(selection + program, "utf-8")

    run_script(script, cwd=tmp_path, export_to=collector)

    assert [log.body for log in collector.logs].count("The invoice failed") == 1
    assert (tmp_path / "mill.log").read_text("utf-8").count("The invoice failed") == 1
