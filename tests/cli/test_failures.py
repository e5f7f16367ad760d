# SPDX-License-Identifier: Apache-2.0
"""With `--json`, every failure is also printed as a JSON document."""

from __future__ import annotations

import json

import pytest

from heliograph._cli import ExitCode
from tests.support.cli import RunCli
from tests.support.ports import free_port


@pytest.mark.parametrize(
    ("arguments", "command", "code", "error"),
    [
        (["catalog", "show", "nope"], "catalog show", 1, "no event 'nope' in "),
        (["catalog", "shw"], "catalog", 2, "no command 'shw'; did you mean 'show'?"),
        (["catalog", "new"], "catalog new", 2, "Missing argument 'NAME'."),
        (["catalog", "check", "a/b.yaml"], "catalog check", 4, "No such file or directory"),
        (["catalog", "new", "shop"], "catalog new", 4, "exists"),
        (
            ["cluster", "simulate", "shop.yaml"],
            "cluster simulate",
            3,
            "shop.yaml: not valid TOML: ",
        ),
        (["modbus", "diff", "shop.yaml", "b"], "modbus diff", 3, "shop.yaml is not JSON: "),
        (
            ["modbus", "read", "tcp://127.0.0.1:9", "x:1"],
            "modbus read",
            2,
            "'x' is not an object type",
        ),
        (["gateway", "nope.yaml"], "gateway", 4, "no such file: nope.yaml"),
    ],
)
def test_failure_is_printed_as_json(
    run_cli: RunCli, arguments: list[str], command: str, code: int, error: str
) -> None:
    plain, result = run_cli(*arguments), run_cli(*arguments, "--json")

    document = json.loads(result.stdout)
    assert (result.exit_code, plain.exit_code) == (code, code)
    assert document.pop("errors")[0].count(error) == 1
    assert document == {"version": 2, "command": command, "kind": "error", "exit_code": code}
    assert (plain.stdout, plain.stderr) == ("", result.stderr)
    assert error in result.stderr


def test_unreachable_device_is_reported_as_json(run_cli: RunCli) -> None:
    for command in (["read"], ["dump"], ["scan"]):
        url = f"tcp://127.0.0.1:{free_port()}"
        names = [] if command == ["scan"] else ["holding:1"]
        result = run_cli("modbus", *command, url, *names, "--json")

        assert result.exit_code == ExitCode.UNREACHABLE
        assert "no connection" in json.loads(result.stdout)["errors"][0]
