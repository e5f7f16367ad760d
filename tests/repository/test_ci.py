# SPDX-License-Identifier: Apache-2.0
"""`.ci/run` reports the stages that it ran and skipped, however it ends."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import REPOSITORY

pytestmark = [
    pytest.mark.medium,
    pytest.mark.skipif(sys.platform != "linux", reason="the script runs on Debian"),
]

DEFAULT_STAGES = ["test", "docs", "quick-as-root", "slow", "unit", "prometheus-3"]
DEFAULT_STAGES += ["latest-pymodbus", "engines", "counts"]
RELEASE_STAGES = ["recipes", "demo", "types-all", "suites", "oldest", "newest"]
RELEASE_STAGES += ["forky", "without-gil", "windows-tests"]


def run_ci(root, scripts, *arguments, schema="schema.json"):
    """Run a copy of `.ci/run`.

    Its installers and stages do nothing, unless `scripts` has a shell command for them, or None
    to omit one.
    """
    directory = root / ".ci"
    directory.mkdir()
    run = Path(shutil.copy(REPOSITORY / ".ci" / "run", directory))
    shutil.copy(REPOSITORY / ".python-version", root)
    commands = ["apt-get", "dpkg-query", "make"]
    commands += ["engines", "latest-pymodbus", "otelcol", "prometheus", "promtool", "recipes"]
    commands += ["counts", "test-on", "windows-tests", "without-gil"]
    defaults = dict.fromkeys(commands, "") | {
        "python": 'echo "$0"',  # an existing file, as the path of libpython
        "sudo": 'exec "$@"',
        "test-as-user": "echo SKIPPED tests/test_a.py::test_a",
        "victoria-metrics": "echo -opentelemetry.usePrometheusNaming",
        "vmalert": "echo -rule.evalDelay",
    }
    for name, script in (defaults | scripts).items():
        if script is not None:
            (directory / name).write_text(f"#!/bin/sh\n{script}\n")
            (directory / name).chmod(0o755)
    env = {
        "PATH": f"{directory}:/usr/bin:/bin",
        "PROMETHEUS_3_DIRECTORY": str(directory),
        "PYTHON": str(directory / "python"),
        "TMPDIR": str(root),
        "HELIOGRAPH_ROTEL": "rotel-agent",
        "HELIOGRAPH_WEAVER_SCHEMA": schema,
    }

    return subprocess.run([run, *arguments], env=env, capture_output=True, text=True, check=False)


def skipped_stages(result):
    _, summary = result.stdout.split("Skipped stages:\n")
    return re.findall(r"(?m)^ *([\w-]+)", summary)


@pytest.mark.parametrize(
    ("arguments", "stages"), [([], DEFAULT_STAGES), (["--full"], DEFAULT_STAGES + RELEASE_STAGES)]
)
def test_summary_has_the_duration_of_each_stage(tmp_path, arguments, stages):
    result = run_ci(tmp_path, {}, *arguments)

    assert result.returncode == 0
    assert re.findall(r"(?m)^  ([\w-]+): \d+ s$", result.stdout) == [*stages, "total"]


@pytest.mark.parametrize(
    ("scripts", "exit_code", "skipped"),
    [
        ({}, 0, ["none"]),
        ({"test-as-user": ""}, 0, ["quick-as-root"]),
        ({"windows-tests": "exit 69"}, 0, ["windows-tests"]),
        ({"python": "echo /missing/libpython.so"}, 0, ["pyinstaller"]),
        ({"windows-tests": "exit 1"}, 1, ["none"]),
        ({"counts": "exit 1"}, 1, ["none"]),
        ({"test-on": "exit 1", "without-gil": "exit 69"}, 1, ["without-gil"]),
        (
            {"apt-get": "exit 100"},
            100,
            ["weaver-schema", "collector", "pyinstaller", *DEFAULT_STAGES, *RELEASE_STAGES],
        ),
    ],
    ids=str,
)
def test_run_ends_with_the_skipped_stages(tmp_path, scripts, exit_code, skipped):
    result = run_ci(tmp_path, scripts, "--full")

    assert result.returncode == exit_code
    assert sorted(skipped_stages(result)) == sorted(skipped)


@pytest.mark.parametrize("outdated", ["victoria-metrics", "vmalert"])
def test_outdated_victoriametrics_is_replaced(tmp_path, outdated):
    installers = {"sed": "", "dpkg-deb": "", "install": 'echo "install $*"'}

    result = run_ci(tmp_path, {outdated: "", **installers, "test-as-user": 'echo "$PATH"'})

    assert f"/usr/local/bin content/usr/bin/{outdated}\n" in result.stdout
    assert "==== test\n/usr/local/bin:" in result.stdout


def test_full_run_adds_coverage_and_omits_no_slow_test(tmp_path):
    result = run_ci(tmp_path, {"make": 'echo "make $*"'}, "--full")

    assert {"make coverage", "make slow"} <= set(result.stdout.splitlines())


def test_default_run_only_selects_slow_tests_that_exist(tmp_path):
    result = run_ci(tmp_path, {"make": 'echo "$@"'})

    [line] = re.findall(r"==== slow\n(.*)", result.stdout)
    paths = re.findall(r"tests/\S+", line)
    assert "tests/privacy" in paths
    assert [path for path in paths if not (REPOSITORY / path).exists()] == []


def test_files_whose_tests_the_user_has_skipped_are_repeated_as_root(tmp_path):
    summary = (
        "\x1b[33mSKIPPED\x1b[0m tests/web/test_serve.py::\x1b[1mtest_ipv6[tests/a.py]\x1b[0m\n"
        "SKIPPED tests/web/test_serve.py::test_dual_stack - Skipped: IPv6 is unavailable\n"
        "SKIPPED tests/cli/test_buffer.py::test_send\n"
    )

    result = run_ci(tmp_path, {"test-as-user": f"echo '{summary}'", "make": 'echo "$@"'})

    [line] = re.findall(r"==== quick-as-root\n(.*)", result.stdout)
    assert line == "unit ARGS=$(QUICK) tests/cli/test_buffer.py tests/web/test_serve.py"


def test_rule_tests_are_repeated_with_prometheus_3_first_on_path(tmp_path):
    result = run_ci(tmp_path, {"make": 'echo "$PATH $*"'})

    [line] = re.findall(r"==== prometheus-3\n(.*)", result.stdout)
    paths = re.findall(r"tests/\S+", line)
    assert line.startswith(f"{tmp_path}/.ci:{tmp_path}/.ci:")
    assert "tests/alerting" in paths
    assert [path for path in paths if not (REPOSITORY / path).exists()] == []


def test_failure_of_make_test_is_repeated_in_the_summary(tmp_path):
    result = run_ci(tmp_path, {"test-as-user": 'echo "FAILED $*"; exit 2'})

    assert result.returncode == 1
    assert "Failures in test:\nFAILED make test\n" in result.stdout


def test_skipped_stage_is_listed_with_the_reason_that_it_printed(tmp_path):
    reason = "couldn't check: the commit is missing"

    result = run_ci(tmp_path, {"counts": f'echo "{reason}"; exit 69'})

    assert result.returncode == 0
    assert result.stdout.endswith(f"Skipped stages:\n  counts: {reason}\n")


def test_missing_weaver_schema_is_listed_as_skipped(tmp_path):
    result = run_ci(tmp_path, {}, schema="")

    assert (result.returncode, skipped_stages(result)) == (0, ["weaver-schema"])


def test_collector_tests_are_listed_as_skipped_without_a_collector(tmp_path):
    is_missing = not any(Path("/usr/bin").glob("otelcol*"))

    result = run_ci(tmp_path, {"otelcol": None, "make": 'echo "$PYTEST_ADDOPTS"'})

    assert skipped_stages(result) == (["collector"] if is_missing else ["none"])
    assert ("--deselect tests/examples/test_collector.py" in result.stdout) == is_missing


def test_unknown_argument_is_a_usage_error(tmp_path):
    result = run_ci(tmp_path, {}, "--ful")

    assert result.returncode == 2
    assert "--full" in result.stderr
