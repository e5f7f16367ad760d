# SPDX-License-Identifier: Apache-2.0
"""A former or misspelled environment variable has no effect, and is reported."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path

import pytest

import heliograph
from heliograph import otel
from heliograph._entry_points import create_instrumentor
from heliograph._util.environment_variables import KNOWN_VARIABLES, find_misnamed_variables
from heliograph._util.former_names import VARIABLES
from heliograph.beam._distribution.cookies import find_cookie
from heliograph.beam.errors import CookieError
from heliograph.handlers import LogLine
from heliograph.otel._settings.configuration import SIGNALS, Options, resolve_settings
from heliograph.partisan._cluster_secret import load_keyring
from tests.support.exporting import running_app
from tests.support.processes import BIN, run_process

VALUE = "quince4471"
NEAR_MISSES = {
    "HELIOGRAPH_DISK_BUFER": "HELIOGRAPH_DISK_BUFFER",
    "HELIOGRAPH_DISKBUFFER": "HELIOGRAPH_DISK_BUFFER",
    "HELIOGRAPH_disk_buffer": "HELIOGRAPH_DISK_BUFFER",
    "HELIOGRAPH_CATALOG": "HELIOGRAPH_CATALOGS",
    "HELIOGRAPH_MULTIPROC_DIR": "HELIOGRAPH_MULTIPROCESS_DIR",
    "HELIOGRAPH_PAGE_TOKNE": "HELIOGRAPH_PAGE_TOKEN",
    "HELIOGRAPH_CLUSTER_SECRET_FILE": "HELIOGRAPH_CLUSTER_SECRET",
}
each_misnamed = pytest.mark.parametrize(("name", "right_name"), (VARIABLES | NEAR_MISSES).items())


def test_known_variables_are_those_in_the_source():
    files = Path(heliograph.__file__).parent.rglob("*.py")
    names = {
        name
        for file in files
        if file.name != "environment_variables.py"
        for name in re.findall(r"\bHELIOGRAPH_[A-Z_]+", file.read_text("utf-8"))
    }

    assert names - VARIABLES.keys() == KNOWN_VARIABLES
    assert set(VARIABLES.values()) <= KNOWN_VARIABLES


@each_misnamed
def test_variable_is_logged_once_and_the_export_continues(name, right_name, caplog):
    for _ in range(2):
        settings = resolve_settings(Options(), {name: VALUE})

    assert set(settings.destinations) == set(SIGNALS)
    [message] = caplog.messages
    assert re.match(f"{name} .*rename it to {right_name}", message)
    assert VALUE not in message


@each_misnamed
def test_variable_raises_in_strict_mode(name, right_name):
    with pytest.raises(otel.ConfigurationError, match=f"{name} .*{right_name}") as raised:
        resolve_settings(Options(), {name: VALUE}, strict=True)

    assert VALUE not in str(raised.value)


@each_misnamed
def test_variable_is_ignored_if_it_is_empty_or_the_right_one_is_set(name, right_name):
    assert find_misnamed_variables({name: ""}) == []
    assert find_misnamed_variables({name: VALUE, right_name: VALUE}) == []


@pytest.mark.parametrize("service", ["HELIOGRAPH", "HELIOGRAPH_GATEWAY", "HELIOGRAPH_DISK_BUFFER"])
@pytest.mark.parametrize(
    "suffix", ["SERVICE_HOST", "SERVICE_PORT", "PORT", "PORT_8080_TCP_ADDR", "TEST_SEED"]
)
def test_variable_of_kubernetes_or_the_tests_is_ignored(service, suffix):
    assert find_misnamed_variables({f"{service}_{suffix}": VALUE}) == []


@pytest.mark.parametrize("suffix", ["", "VERSION", "STATE", "CLUSTER_NAME", "PAGE_URL", "ENDPOINT"])
def test_unrelated_variable_is_ignored(suffix):
    assert find_misnamed_variables({f"HELIOGRAPH_{suffix}": VALUE}) == []


def look_for_a_cookie(_telemetry):
    with suppress(CookieError):
        find_cookie()


ENTRY_POINTS = {
    "configure": lambda telemetry: otel.configure("none", telemetry=telemetry).shutdown(),
    "instrument": lambda telemetry: otel.instrument(telemetry=telemetry, catalogs=[]).shutdown(),
    "handler": lambda _: LogLine(),
    "launcher": lambda _: create_instrumentor(),
    "cookie": look_for_a_cookie,
    "cluster secret": lambda _: load_keyring(None),
}


@pytest.mark.parametrize("entry_point", ENTRY_POINTS)
def test_entry_point_logs_a_variable_once(entry_point, telemetry, tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("HELIOGRAPH_WORKERS", VALUE)

    ENTRY_POINTS[entry_point](telemetry)

    assert caplog.text.count("rename it to HELIOGRAPH_MULTIPROCESS_DIR") == 1


@pytest.mark.thorough
def test_live_page_logs_a_variable_once(tmp_path):
    program = "from heliograph import web; web.asgi(page=web.Page(token='t' * 32, directory='.'))"

    completed = run_process(BIN / "python", "-c", program, cwd=tmp_path, HELIOGRAPH_WORKERS=VALUE)

    assert completed.stderr.count("rename it to HELIOGRAPH_MULTIPROCESS_DIR") == 1


DEVICES = """
devices:
  meter:
    address: tcp://127.0.0.1:1
    schema: heliograph.modboss.sample:Boiler
"""
EXPORTING = DEVICES + "otlp: {endpoint: 'http://127.0.0.1:1'}\n"


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("command", "fails"),
    [
        ("catalog list", False),
        ("doctor", True),
        ("doctor exporting.yaml", True),
        ("gateway local.yaml --check", False),
        ("gateway exporting.yaml --check", True),
    ],
)
def test_command_reports_a_variable_once(command, fails, tmp_path):
    (tmp_path / "local.yaml").write_text(DEVICES)
    (tmp_path / "exporting.yaml").write_text(EXPORTING)

    completed = run_process(
        BIN / "heliograph", *command.split(), cwd=tmp_path, HELIOGRAPH_KEEP=VALUE
    )

    output = completed.stdout + completed.stderr
    assert output.count("rename it to HELIOGRAPH_DISK_BUFFER") == 1, output
    assert VALUE not in output
    assert bool(completed.returncode) is fails, output


@pytest.mark.thorough
def test_running_gateway_logs_a_variable_once(tmp_path):
    (tmp_path / "gateway.yaml").write_text(EXPORTING)

    with running_app("heliograph gateway gateway.yaml", cwd=tmp_path, HELIOGRAPH_KEEP=VALUE) as app:
        app.wait_for_output("meter")
        output = app.output()

    assert output.count("rename it to HELIOGRAPH_DISK_BUFFER") == 1, output
