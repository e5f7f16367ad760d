# SPDX-License-Identifier: Apache-2.0
"""The tutorial's shop exports the same data from a checkout, a wheel and copied source."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.docs.page_runner import CODE_BLOCK, FILE_NAME_COMMENT, PageRunner
from tests.support.collectors import FakeCollector
from tests.support.exporting import run_script
from tests.support.processes import REPOSITORY, run_python

pytestmark = pytest.mark.slow

GUIDE = (REPOSITORY / "docs/production/deploying.md").read_text("utf-8")
(PACKAGING,) = [block for language, block in CODE_BLOCK.findall(GUIDE) if language == "toml"]


def write_shop(directory: Path) -> None:
    directory.mkdir()
    runner = PageRunner(directory)
    runner.run_command("heliograph catalog new shop")
    page = (REPOSITORY / "docs/start/tutorial.md").read_text("utf-8")
    for language, block in CODE_BLOCK.findall(page):
        if language == "diff":
            runner.edit(block)
        elif name := FILE_NAME_COMMENT.match(block):
            runner.write(name[1], block)
    runner.run_command("heliograph catalog generate")
    with (directory / "pyproject.toml").open("a") as project:
        project.write(PACKAGING)


def export_from(directory: Path) -> dict[str, object]:
    """Run the shop, and return its warnings and its telemetry, without times and IDs."""
    with FakeCollector() as collector:
        completed = run_script(directory / "export.py", export_to=collector, cwd=directory)
    assert len(collector.spans) == len(collector.logs) == 2
    return {
        "warnings": completed.stderr,
        "spans": [
            (span.source.scope, span.name, span.kind, span.status, span.attributes)
            for span in collector.spans
        ],
        "logs": [(log.body, log.severity, log.attributes) for log in collector.logs],
        "series": {
            (metric.name, metric.unit): [point.attributes for point in metric.points]
            for metric in collector.metrics
            if metric.source.scope.name == "shop"
        },
        "orders": [point.value for point in collector.metric("shop.orders").points],
        "durations": [
            (point.count, point.bounds)
            for point in collector.metric("shop.checkout.duration").points
        ],
    }


def test_deployed_shop_exports_the_same_data_as_its_checkout(tmp_path: Path) -> None:
    checkout = tmp_path / "checkout"
    write_shop(checkout)
    copied = tmp_path / "copied"
    shutil.copytree(checkout, copied, ignore=shutil.ignore_patterns("*.toml", "*.yaml"))
    installed = tmp_path / "installed"
    options = ("--quiet", "--no-index", "--no-deps", "--no-build-isolation")
    run_python("-m", "pip", "wheel", *options, checkout, cwd=tmp_path)
    (wheel,) = tmp_path.glob("*.whl")
    run_python("-m", "pip", "install", *options, "--target", installed, wheel, cwd=tmp_path)

    expected = export_from(checkout)

    assert not list(installed.rglob("*.yaml"))
    assert export_from(installed) == expected
    assert export_from(copied) == expected
