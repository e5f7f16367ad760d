# SPDX-License-Identifier: Apache-2.0
"""`heliograph catalog draft`, in subprocesses, because it writes the drafts at exit."""

from __future__ import annotations

import json
import sys

import pytest

from heliograph.catalog._loading.loader import load_document
from tests.support.collectors import FakeCollector
from tests.support.processes import run_process

PROGRAM = """
import atexit, sys
import heliograph
from heliograph import otel

def check_out(order_id, prices):
    with heliograph.span("shop.checkout", {"order_id": order_id}) as span:
        span.measurements["lines"] = len(prices)
        heliograph.execute("shop.order.placed", {"count": 1}, {"order_id": order_id})

with otel.configure(service_name="shop", catalogs="shop.yaml", exit_timeout=120):
    check_out("A-17", [3, 4, 5])
print(sys.argv[1:], __name__, __file__, sys.path[0], sys.modules["__main__"].check_out is check_out)
atexit.register(heliograph.execute, "mail.sent", {"count": 1})
"""


@pytest.fixture
def run(tmp_path):
    (tmp_path / "first.py").write_text(PROGRAM)

    def run(*arguments, **variables):
        return run_process(sys.executable, *arguments, cwd=tmp_path, **variables)

    return run


DRAFT = ("-m", "heliograph", "catalog", "draft")


@pytest.mark.thorough
def test_application_exports_its_events_with_the_draft(run, tmp_path):
    drafted = run(*DRAFT, "first.py", "--all")

    assert (drafted.returncode, drafted.stderr.splitlines()[0]) == (0, "Wrote shop.yaml mail.yaml")
    with FakeCollector() as collector:
        direct = run("first.py", "--all", OTEL_EXPORTER_OTLP_ENDPOINT=collector.http)
        span, log = collector.span("shop.checkout"), collector.log("shop.order.placed")
    assert drafted.stdout == direct.stdout
    assert span.attributes == {"shop.order_id": "A-17", "shop.lines": 3}
    assert log.attributes == {"shop.order_id": "A-17", "shop.count": 1}


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("end", "code", "stderr"),
    [
        ("sys.exit()", 0, ""),
        ("sys.exit(7)", 7, ""),
        ("sys.exit('closed')", 1, "closed\n"),
        ("open('missing')", 1, "FileNotFoundError: [Errno 2] No such file or directory: 'missing'"),
    ],
)
def test_exit_code_and_stderr_match_a_direct_run(run, tmp_path, end, code, stderr):
    (tmp_path / "ends.py").write_text(
        f"import heliograph, sys\nheliograph.execute('a.b', {{}})\n{end}"
    )

    drafted, direct = run(*DRAFT, "ends.py"), run("ends.py")

    assert drafted.returncode == direct.returncode == code
    assert stderr in direct.stderr
    assert drafted.stderr.startswith(f"{direct.stderr}Wrote a.yaml\n")


@pytest.mark.thorough
def test_module_is_run_and_paths_are_printed_as_json(run, tmp_path):
    drafted = run(*DRAFT, "--json", "--output", "drafts", "-m", "first", "-x")

    first, _, document = drafted.stdout.partition("\n")
    assert first.startswith("['-x'] __main__ ")
    assert json.loads(document)["paths"] == ["drafts/shop.yaml", "drafts/mail.yaml"]


@pytest.mark.thorough
def test_existing_files_and_declared_events_are_skipped(run, tmp_path):
    shop = "{catalog: shop, version: 1.0.0, brief: A, events: {shop.order.placed: {brief: B}}}"
    (tmp_path / "shop.yaml").write_text(shop)
    (tmp_path / "own.yaml").write_text(shop.replace("shop.order.placed", "mail.sent"))
    (tmp_path / "pyproject.toml").write_text(
        "[tool.heliograph]\ncatalogs = [{catalog='own.yaml'}, {catalog='later.yaml'}]"
    )

    assert "shop.yaml already exists" in run(*DRAFT, "first.py").stderr
    assert (tmp_path / "shop.yaml").read_text() == shop
    assert run(*DRAFT, "-o", "new", "first.py").stderr.startswith("Wrote new/shop.yaml\n")
    document = load_document(tmp_path / "new" / "shop.yaml")
    assert (list(document.spans), len(document.events)) == (["shop.checkout"], 3)


@pytest.mark.thorough
def test_pytest_runs_without_warnings(run, tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\nfilterwarnings = error\n")
    (tmp_path / "test_shop.py").write_text(
        "import heliograph\ndef test(telemetry_events):\n    heliograph.execute('shop.a', {})"
    )

    drafted = run(*DRAFT, "-m", "pytest", "-q", "test_shop.py")

    assert "1 passed" in drafted.stdout
    assert drafted.stderr.startswith("Wrote shop.yaml\n")


@pytest.mark.medium
def test_draft_is_written_on_sigterm(run, tmp_path):
    (tmp_path / "server.py").write_text(
        "import heliograph, os, signal\n"
        "heliograph.execute('mail.sent', {'count': 1})\n"
        "os.kill(os.getpid(), signal.SIGTERM)\n"
        "signal.pause()\n"
    )

    assert run(*DRAFT, "server.py").returncode == 143
    assert "mail.sent" in load_document(tmp_path / "mail.yaml").events


@pytest.mark.medium
def test_invalid_event_names_are_reported(run, tmp_path):
    (tmp_path / "odd.py").write_text(
        "import heliograph\n"
        "for name in ('mail.Sent', 'mail.user.17', 'mail.sent', 'mail.Sent'):\n"
        "    heliograph.execute(name, {'count': 1})\n"
    )

    stderr = run(*DRAFT, "odd.py").stderr

    assert "Wrote mail.yaml" in stderr
    assert "Skipped: mail.Sent, mail.user.17. Each segment of an event name must" in stderr


@pytest.mark.medium
def test_application_without_events_is_reported(run, tmp_path):
    (tmp_path / "nothing.py").write_text("")

    assert "emitted no undeclared events" in run(*DRAFT, "nothing.py").stderr


@pytest.mark.parametrize(("program", "message"), [((), "specify a script"), (("first",), "use -m")])
def test_missing_program_is_a_usage_error(run_cli, program, message):
    result = run_cli("catalog", "draft", *program)

    assert result.exit_code == 2
    assert message in result.stderr
