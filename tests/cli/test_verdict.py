# SPDX-License-Identifier: Apache-2.0
"""`heliograph collect --catalog ... -- COMMAND` with real processes."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree

import pytest

from heliograph._cli import ExitCode
from tests.support.cli import run_cli_process
from tests.support.conformance_samples import SHOP_CATALOG
from tests.support.processes import EXAMPLES, clean_environment, run_python
from tests.support.timeouts import WAIT_TIMEOUT_S

PROGRAM = """
import heliograph
from heliograph import otel

with otel.configure(service_name="web", catalogs="shop.yaml"):
    with heliograph.span("shop.checkout", {"order": "A-1"}):
        heliograph.execute("shop.order.placed", {"lines": 3}, {"order": "A-1", "customer": "Ada"})
"""

# This script starts quickly. It sends one span, with its arguments as additional attributes.
SENDER = """
import json, os, sys, urllib.request

def send(path="/v1/traces"):
    span = {"name": "shop.checkout", "kind": 2, "traceId": "0a" * 16, "spanId": "0b" * 8}
    names = ["shop.order.id", *sys.argv[1:]]
    span["attributes"] = [{"key": name, "value": {"stringValue": "A"}} for name in names]
    body = json.dumps({"resourceSpans": [{"scopeSpans": [{"spans": [span]}]}]}).encode()
    url = os.environ["OTEL_EXPORTER_OTLP_ENDPOINT"] + path
    headers = {"Content-Type": "application/json"}
    urllib.request.urlopen(urllib.request.Request(url, body, headers)).close()

if __name__ == "__main__":
    send()
"""


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    (tmp_path / "shop.yaml").write_text(SHOP_CATALOG, encoding="utf-8")
    (tmp_path / "program.py").write_text(PROGRAM, encoding="utf-8")
    (tmp_path / "sender.py").write_text(SENDER, encoding="utf-8")
    return tmp_path


def collect(directory: Path, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    return run_cli_process("collect", *arguments, cwd=directory, **variables)


@pytest.mark.thorough
def test_conforming_application_passes_with_full_coverage(shop: Path) -> None:
    command = [sys.executable, "program.py"]
    run = collect(
        shop,
        *("--catalog", "shop.yaml", "--strict", "--coverage", "--junit", "report.xml"),
        *("--", *command),
    )

    assert run.stdout == (
        "Telemetry passed: 0 findings in 1 span, 1 metric point, 1 log record. "
        "3 of 3 declared signals were received.\n"
    )
    assert run.returncode == ExitCode.OK
    suite = ElementTree.parse(shop / "report.xml").getroot()[0]
    assert (suite.get("tests"), suite.get("failures"), suite.get("skipped")) == ("4", "0", "0")


@pytest.mark.thorough
def test_undeclared_heliograph_events_are_not_findings(shop: Path) -> None:
    more = """
with otel.configure(service_name="web"):
    heliograph.execute("mail.sent", {"count": 1})
"""
    (shop / "program.py").write_text(PROGRAM + more, encoding="utf-8")
    command = [sys.executable, "program.py"]

    run = collect(shop, "--catalog", "shop.yaml", "--strict", "--", *command)

    assert run.returncode == ExitCode.OK, run.stdout


@pytest.mark.slow
def test_heliograph_over_grpc_with_gzip_has_no_finding(shop: Path) -> None:
    variables = {"OTEL_EXPORTER_OTLP_PROTOCOL": "grpc", "OTEL_EXPORTER_OTLP_COMPRESSION": "gzip"}

    report = validate(shop, sys.executable, "program.py", **variables)

    assert (report["result"], report["findings"], report["spans"]) == ("passed", [], 1)


@pytest.mark.slow
def test_conforming_pytest_run_has_no_findings(shop: Path) -> None:
    (shop / "test_program.py").write_text("def test_it():\n    import program\n", "utf-8")

    report = validate(shop, sys.executable, "-m", "pytest", "-p", "no:cacheprovider")

    assert (report["result"], report["findings"], report["spans"]) == ("passed", [], 1)


@pytest.mark.thorough
def test_failed_command_fails_the_run(shop: Path) -> None:
    (shop / "failing.py").write_text(
        "import sender\nsender.send()\nprint('said')\nraise SystemExit(3)\n", encoding="utf-8"
    )
    command = [sys.executable, "failing.py"]

    run = collect(shop, "--catalog", "shop.yaml", "--json", "--", *command)

    listening, report = map(json.loads, run.stdout.splitlines())
    assert listening["kind"] == "listening"
    assert report["result"] == "failed"
    assert report["run_errors"] == [f"`{sys.executable} failing.py` exited with status 3"]
    assert "said" in run.stderr
    assert run.returncode == ExitCode.FINDINGS


@pytest.mark.medium
def test_run_without_telemetry_does_not_pass(shop: Path) -> None:
    run = collect(shop, "--catalog", "shop.yaml", "--coverage", "--", sys.executable, "-c", "")

    assert "Nothing arrived" in run.stdout
    assert run.returncode == ExitCode.NOTHING


# -- The official SDKs -----------------------------------------------------------------------------

PROGRAMS = Path(__file__).parents[1] / "apps" / "collect" / "conformance"
MISTAKES = {
    "undeclared": ("missing_attribute", "shop.checkout", "shop.coupon"),
    "misspelt": ("missing_attribute", "shop.checkout", "shop.metod"),
    "type": ("type_mismatch", "shop.checkout", "shop.weight"),
    "value": ("undefined_enum_variant", "shop.checkout", "shop.method"),
    "sensitive": ("sensitive", "shop.checkout", "shop.customer"),
    "deprecated": ("deprecated", "shop.checkout", "shop.till"),
    "unit": ("unit_mismatch", "shop.orders", None),
    "series": ("missing_attribute", "shop.orders", "shop.order.id"),
}


def validate(directory: Path, *command: str, **variables: str) -> dict[str, object]:
    run = collect(
        directory, "--catalog", "shop.yaml", "--strict", "--json", "--", *command, **variables
    )
    report: dict[str, object] = json.loads(run.stdout.splitlines()[-1])
    assert run.returncode == {"passed": 0, "failed": 1, "nothing": 6}[str(report["result"])]
    return report


def check_mistakes(directory: Path, *command: str, **variables: str) -> None:
    """Assert that a conforming run has no findings, and that each mistake is reported once."""
    conforming = validate(directory, *command, **variables)
    violating = validate(directory, *command, *MISTAKES, **variables)
    misnamed = validate(directory, *command, "span", **variables)

    assert (conforming["result"], conforming["findings"], conforming["spans"]) == ("passed", [], 3)
    assert count_findings(violating) == Counter(MISTAKES.values())
    assert count_findings(misnamed) == {("missing_span", "shop.chekout", None): 1}


def count_findings(report: dict[str, object]) -> Counter[object]:
    findings = report["findings"]
    assert isinstance(findings, list)
    assert {finding["count"] for finding in findings} <= {1, 3}
    return Counter((finding["id"], finding["name"], finding["attribute"]) for finding in findings)


@pytest.mark.thorough
def test_python_sdk_violations_are_reported(shop: Path) -> None:
    check_mistakes(shop, sys.executable, str(PROGRAMS / "sdk_shop.py"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "variables",
    [
        {"OTEL_EXPORTER_OTLP_PROTOCOL": "grpc"},
        {"OTEL_EXPORTER_OTLP_PROTOCOL": "http/json", "OTEL_EXPORTER_OTLP_COMPRESSION": "gzip"},
    ],
    ids=["grpc", "json-gzip"],
)
def test_node_sdk_violations_are_reported(
    shop: Path, node_modules: Path, variables: dict[str, str]
) -> None:
    check_mistakes(
        shop, "node", str(PROGRAMS / "sdk_shop.js"), NODE_PATH=str(node_modules), **variables
    )


@pytest.mark.slow
def test_node_example_passes(shop: Path, node_modules: Path) -> None:
    for name in ("orders.js", "package.json"):
        shutil.copy(EXAMPLES / "ci" / name, shop)
    options = ("--catalog", str(EXAMPLES / "shop" / "shop.yaml"), "--strict")

    run = collect(shop, *options, "--", "npm", "test", NODE_PATH=str(node_modules))

    assert "Telemetry passed: 0 findings in 2 spans, 1 metric point" in run.stdout
    assert run.returncode == ExitCode.OK


# -- How a run ends --------------------------------------------------------------------------------

SENDS_AFTER_PARENT_EXITS = """
import subprocess, sys
if sys.argv[1:] == ["later"]:
    while sys.stdin.read(1):
        pass
    del sys.argv[1:]
    import sender
    sender.send()
else:
    subprocess.Popen([sys.executable, __file__, "later"], stdin=subprocess.PIPE)
"""


@pytest.mark.thorough
def test_descendants_of_the_command_are_awaited(shop: Path) -> None:
    """The child sends its span after its parent has exited."""
    (shop / "later.py").write_text(SENDS_AFTER_PARENT_EXITS, encoding="utf-8")

    report = validate(shop, sys.executable, "later.py")

    assert (report["result"], report["spans"]) == ("passed", 1)


SLEEPER = """
import signal, sys, time
import sender
def end(number, frame):
    sender.send()
    sys.exit(0)
signal.signal(signal.SIGINT, end)
print("ready", flush=True)
while True:
    time.sleep(60)
"""

# If only `collect` is interrupted, it waits ten seconds before it forwards the signal.
CLI_WITH_SHORT_FORWARD_DELAY = """
import sys
from heliograph.apps.collect._conformance import command
from heliograph._cli import main
command._SIGNAL_FORWARD_DELAY_S = 0.1
sys.exit(main())
"""


@pytest.mark.medium
@pytest.mark.parametrize("whole_group", [True, False])
def test_interrupt_stops_the_command_and_is_reported(shop: Path, whole_group: bool) -> None:
    (shop / "sleeper.py").write_text(SLEEPER, encoding="utf-8")
    arguments = ("--catalog", "shop.yaml", "--", sys.executable, "sleeper.py")
    cli = ("-m", "heliograph") if whole_group else ("-c", CLI_WITH_SHORT_FORWARD_DELAY)
    with subprocess.Popen(
        [sys.executable, *cli, "collect", *arguments],
        stdout=subprocess.PIPE,
        text=True,
        cwd=shop,
        env=clean_environment(),
        start_new_session=True,
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        (os.killpg if whole_group else os.kill)(process.pid, signal.SIGINT)
        report, _ = process.communicate(timeout=WAIT_TIMEOUT_S)

    assert "sleeper.py` was interrupted" in report
    assert "1 span" in report
    assert process.returncode == ExitCode.INTERRUPTED


@pytest.mark.medium
def test_command_is_terminated_after_the_duration(shop: Path) -> None:
    run = collect(
        shop,
        *("--catalog", "shop.yaml", "--duration", "0.5"),
        *("--", sys.executable, "-c", "import time; time.sleep(600)"),
    )

    assert "did not exit within 0.5 s" in run.stdout
    assert run.returncode == ExitCode.FINDINGS


@pytest.mark.thorough
def test_known_findings_do_not_fail(shop: Path) -> None:
    command = ("--", sys.executable, "sender.py")
    options = ("--catalog", "shop.yaml", "--baseline", "known.txt")

    first = collect(shop, *options, *command, "shop.coupon")
    second = collect(shop, *options, *command, "shop.coupon")
    worse = collect(shop, *options, *command, "shop.coupon", "shop.voucher")
    better = collect(shop, *options, *command)

    known = "missing_attribute span shop.checkout shop.coupon"
    assert (shop / "known.txt").read_text("utf-8").splitlines()[1:] == [known]
    assert [run.returncode for run in (first, second, worse, better)] == [1, 0, 1, 0]
    assert "Wrote known.txt" in first.stderr
    assert "0 findings and 1 known" in second.stdout
    assert "shop.voucher" in worse.stdout
    assert "shop.coupon" not in worse.stdout
    assert f"no longer needed in known.txt: {known}" in better.stderr


@pytest.mark.thorough
def test_failed_command_creates_no_baseline(shop: Path) -> None:
    crash = "import sender; sender.send(); raise SystemExit(3)"
    options = ("--catalog", "shop.yaml", "--coverage", "--baseline", "known.txt")

    run = collect(shop, *options, "--", sys.executable, "-c", crash)

    assert run.returncode == ExitCode.FINDINGS
    assert "1 span" in run.stdout
    assert "Did not write known.txt" in run.stderr
    assert not (shop / "known.txt").exists()


@pytest.mark.thorough
def test_coverage_requires_exception_events_selected_by_only(shop: Path) -> None:
    options = ("--catalog", "shop.yaml", "--coverage", "--only", "**", "--only", "**.exception")

    run = collect(shop, *options, "--", sys.executable, "sender.py")

    assert "shop.checkout.exception  log event" in run.stdout


@pytest.mark.thorough
def test_refused_request_fails_only_a_strict_run(shop: Path) -> None:
    program = """
import sender, urllib.error
sender.send()
try:
    sender.send("/v1/wrong")
except urllib.error.HTTPError as error:
    error.close()
"""
    (shop / "odd.py").write_text(program, encoding="utf-8")
    command = ("--", sys.executable, "odd.py")

    strict = collect(shop, "--catalog", "shop.yaml", "--strict", *command)
    lenient = collect(shop, "--catalog", "shop.yaml", *command)

    assert (
        "1 request was refused, so data is missing; the last one: POST /v1/wrong (404"
        in strict.stdout
    )
    assert (strict.returncode, lenient.returncode) == (ExitCode.FINDINGS, ExitCode.OK)


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (("--strict",), 2, "--strict needs a catalog; add --catalog FILE.yaml"),
        (("--catalog", "shop.yaml", "--", "no-such-program"), 2, "cannot run 'no-such-program'"),
        (("--catalog", "nothing.yaml"), 3, "nothing.yaml"),
        (("--catalog", "shop.yaml", "--baseline", "."), 2, "--baseline"),
        (("--catalog", "shop.yaml", "--only", "shp.**"), 2, "did you mean 'shop'?"),
    ],
)
def test_invalid_arguments_are_reported(
    shop: Path, arguments: tuple[str, ...], code: int, message: str
) -> None:
    run = collect(shop, *arguments)

    assert message in run.stderr
    assert (run.stdout, run.returncode) == ("", code)


@pytest.mark.thorough
def test_other_senders_are_validated_without_a_command(shop: Path) -> None:
    arguments = ("--catalog", "shop.yaml", "--http", "127.0.0.1:0", "--grpc", "off", "--json")
    with subprocess.Popen(
        [sys.executable, "-m", "heliograph", "collect", *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=shop,
        env=clean_environment(),
    ) as process:
        assert process.stdout is not None
        endpoint = f"http://{json.loads(process.stdout.readline())['http']}"
        run_python("sender.py", cwd=shop, OTEL_EXPORTER_OTLP_ENDPOINT=endpoint)
        process.send_signal(signal.SIGINT)
        printed, _ = process.communicate(timeout=WAIT_TIMEOUT_S)

    assert json.loads(printed)["result"] == "passed"
    assert process.returncode == ExitCode.OK


@pytest.mark.thorough
def test_telemetry_is_printed_without_a_catalog(shop: Path) -> None:
    run = collect(shop, "--", sys.executable, "program.py")

    assert "shop.checkout" in run.stdout
    assert run.returncode == ExitCode.OK

    killed = collect(shop, "--", sys.executable, "-c", "import os; os.kill(os.getpid(), 15)")

    assert "was killed by SIGTERM" in killed.stderr
    assert killed.returncode == ExitCode.FINDINGS


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform != "linux", reason="needs real-time signals")
def test_command_killed_by_an_unnamed_signal_is_reported(shop):
    number = signal.SIGRTMIN + 1
    program = f"import os; os.kill(os.getpid(), {number})"

    run = collect(shop, "--catalog", "shop.yaml", "--", sys.executable, "-c", program)

    assert f"was killed by signal {number}" in run.stdout


@pytest.mark.thorough
def test_baseline_may_be_read_only(shop, run_cli, monkeypatch):
    baseline = shop / "known.txt"
    baseline.write_text("")
    # Root may write to any file, so a file mode wouldn't have an effect.
    monkeypatch.setattr(os, "access", lambda _path, mode: not mode & os.W_OK)
    addresses = ("--http", "127.0.0.1:0", "--grpc", "off", "--duration", "0.01")

    result = run_cli("collect", "--catalog", "shop.yaml", "--baseline", str(baseline), *addresses)

    assert result.exit_code == ExitCode.NOTHING, result.stderr
