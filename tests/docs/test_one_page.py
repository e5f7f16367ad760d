# SPDX-License-Identifier: Apache-2.0
"""The one-page summary stays short, and its programs and commands work as it describes."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.docs.page_runner import CODE_BLOCK, FILE_NAME_COMMENT, PageRunner
from tests.support.processes import REPOSITORY

PAGE = (REPOSITORY / "docs" / "start" / "one-page.md").read_text(encoding="utf-8")
MAX_WORDS = 1100
BLOCKS = CODE_BLOCK.findall(PAGE)
FILES = {
    name[1]: block
    for _, block in BLOCKS
    if (name := FILE_NAME_COMMENT.fullmatch(block.partition("\n")[0]))
}
SCRAPE = """
import asyncio

from service import app


async def receive():
    return {"type": "http.request"}


async def send(message):
    print(message.get("body", b"").decode())


request = {"type": "http", "method": "GET", "path": "/metrics", "query_string": b""}
asyncio.run(app({**request, "headers": []}, receive, send))
"""


def find_inline_command(prefix: str) -> str:
    """Return the command in the page's prose that starts with `prefix`."""
    (command,) = re.findall(rf"`({re.escape(prefix)}[^`\n]*)`", PAGE)
    return command


@pytest.fixture(scope="module")
def runner(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PageRunner]:
    """Save the page's files, and run its shell blocks, which generate the module `events`."""
    with PageRunner(tmp_path_factory.mktemp("one_page")) as runner:
        for name, text in FILES.items():
            runner.write(name, text)
        for language, block in BLOCKS:
            if language == "sh":
                for command in block.splitlines():
                    runner.run_command(command)
        yield runner


def test_page_is_within_the_word_limit() -> None:
    assert len(PAGE.split()) <= MAX_WORDS


def test_page_has_no_links_that_would_break_in_the_wheel() -> None:
    assert "](" not in CODE_BLOCK.sub("", PAGE)


def test_every_block_is_a_tested_file_or_shell_commands() -> None:
    shell_blocks = [block for language, block in BLOCKS if language == "sh"]

    assert PAGE.count("```") == 2 * (len(FILES) + len(shell_blocks))
    assert set(FILES) == {
        "cluster.py",
        "core.py",
        "export.py",
        "pump.py",
        "pump.yaml",
        "service.py",
        "shop.yaml",
        "test_shop.py",
    }, "add a test for each new file"


@pytest.mark.thorough
def test_core_example_calls_the_handler_and_reads_the_stream(runner: PageRunner) -> None:
    handler_line, stream_line = runner.run_command("python core.py").splitlines()

    assert re.fullmatch(r"shop\.checkout\.stop [\d.e-]+ None acme", handler_line)
    assert stream_line == "shop.order.placed {'lines': 3} {'id': 7, 'tenant': 'acme'}"


@pytest.mark.thorough
def test_catalog_commands_generate_the_dashboard_rules_and_reference(runner: PageRunner) -> None:
    def read(name: str) -> str:
        return Path(runner.directory, name).read_text(encoding="utf-8")

    assert "shop_revenue" in read("dashboard.json")
    assert "Slow charges" in read("rules.yml")
    assert "Over 5% fail" in read("rules.yml")
    assert "shop.paid" in read("EVENTS.md")


@pytest.mark.thorough
def test_catalog_has_no_warnings(runner: PageRunner) -> None:
    assert "warning" not in runner.run_command("heliograph catalog check shop.yaml")


@pytest.mark.thorough
def test_export_example_exports_the_span_the_event_and_the_metrics(runner: PageRunner) -> None:
    output = runner.run_command(find_inline_command("heliograph collect"))

    assert "shop.charge.start\nshop.paid\nshop.charge.stop\n" in output
    assert re.search(r"Received 2 spans, \d+ metric points, 1 log record", output)
    assert "shop.charge.duration\terror.type=declined\t" in output
    assert "shop.payments\t\t1\t" in output
    assert "shop.revenue\tshop.method=card\t1250\t" in output


@pytest.mark.thorough
def test_export_example_prints_no_warning(runner: PageRunner) -> None:
    stderr = runner.run_command(f"{find_inline_command('heliograph collect')} 2>&1 >stdout.txt")

    assert re.fullmatch(r"Received .*\n", stderr)


@pytest.mark.thorough
def test_service_example_prints_no_warning(runner: PageRunner) -> None:
    assert runner.run_command("python service.py") == ""


@pytest.mark.thorough
def test_service_example_serves_prometheus_metrics(runner: PageRunner) -> None:
    runner.write("scrape.py", SCRAPE)

    output = runner.run_command("python scrape.py")

    assert re.search(r'(?m)^mail_volume_total\{.*kind="receipt".*\} 512', output)
    assert re.search(r"(?m)^mail_send_duration_seconds_count\{.*\} 1$", output)
    assert re.search(r"(?m)^mail_backlog\{.*\} 4(\.0)?$", output)


@pytest.mark.thorough
def test_pytest_example_passes_in_strict_mode(runner: PageRunner) -> None:
    assert "1 passed" in runner.run_command(find_inline_command("pytest"))


@pytest.mark.thorough
def test_modbus_example_writes_to_the_simulator(runner: PageRunner) -> None:
    command = find_inline_command("heliograph modbus serve")
    runner.run_console_block(f"$ {command}\n...\n")
    runner.write("pump.py", runner.to_actual_addresses(FILES["pump.py"]))

    assert runner.run_command("python pump.py") == "21.5\n"


@pytest.mark.thorough
def test_cluster_example_calls_sends_broadcasts_and_reports_the_loss(runner: PageRunner) -> None:
    assert runner.run_command("python cluster.py").splitlines() == [
        "['depot@127.0.0.1', 'shop@127.0.0.1']",
        "12",
        "{'item': 'tea'} open",
        "lost depot@127.0.0.1",
    ]
