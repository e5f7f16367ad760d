# SPDX-License-Identifier: Apache-2.0
"""Prometheus and Alertmanager accept the configurations in the guides to alerts and backends."""

from __future__ import annotations

import pytest

from tests.docs.page_runner import CODE_BLOCK, FILE_NAME_COMMENT, PageRunner
from tests.support.processes import REPOSITORY

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def runner(tmp_path_factory):
    runner = PageRunner(tmp_path_factory.mktemp("alerts"))
    page = (REPOSITORY / "docs/start/alerts.md").read_text("utf-8")
    for language, block in CODE_BLOCK.findall(page):
        if language == "console":
            runner.run_console_block(block)
        elif language == "diff":
            runner.edit(block)
        elif name := FILE_NAME_COMMENT.match(block):
            runner.write(name[1], block)
    backends = (REPOSITORY / "docs/opentelemetry/backends.md").read_text("utf-8")
    runner.write("prometheus.yaml", backends.split("# prometheus.yaml\n")[1].partition("```")[0])
    return runner


def test_prometheus_loads_all_rule_files(runner, foreign_tool):
    promtool = foreign_tool("promtool", "prometheus")

    assert "3 rule files found" in runner.run_command(f"{promtool} check config prometheus.yaml")


@pytest.mark.parametrize(
    ("label", "receiver"),
    [("alertname=HeliographServiceDown", "team"), ("alert_role=context", "nobody")],
)
def test_only_context_alerts_are_discarded(runner, foreign_tool, label, receiver):
    amtool = foreign_tool("amtool", "prometheus-alertmanager")
    command = f"{amtool} config routes test --config.file=notifications/alertmanager.yaml {label}"

    assert runner.run_command(command).splitlines()[-1] == receiver
