# SPDX-License-Identifier: Apache-2.0
"""The command as a process: its imports, exit codes and output streams."""

from __future__ import annotations

import os
import runpy
import signal
import subprocess
import sys
import textwrap
from importlib.metadata import version
from pathlib import Path

import pytest

import heliograph
from heliograph._cli import ExitCode, main
from heliograph._util.import_errors import install_hint
from tests.support.cli import run_cli_process
from tests.support.processes import run_process

HEAVY_MODULES = ("rich", "yaml", "asyncio", "tomllib", "heliograph.catalog", "opentelemetry")


@pytest.mark.thorough
@pytest.mark.parametrize(
    "arguments",
    [["--version"], ["--help"], ["catalog", "--help"], ["completion", "fish"], ["catalog", "nope"]],
)
def test_commands_without_catalogs_do_not_import_them(arguments: list[str]) -> None:
    code = f"""
        import sys
        from heliograph._cli import main
        main({arguments!r})
        heavy = [name for name in {HEAVY_MODULES!r} if name in sys.modules]
        print("heavy:", heavy, file=sys.stderr)
    """

    result = run_process(sys.executable, "-c", textwrap.dedent(code))

    assert result.stderr.splitlines()[-1] == "heavy: []"


@pytest.mark.medium
def test_piped_output_does_not_import_rich() -> None:
    code = """
        import sys
        from heliograph._cli import main
        main(["catalog", "list"])
        print("rich" in sys.modules, file=sys.stderr)
    """

    assert run_process(sys.executable, "-c", textwrap.dedent(code)).stderr == "False\n"


@pytest.mark.medium
def test_version_matches_the_distribution() -> None:
    result = run_cli_process("--version")

    assert result.stdout == f"heliograph {version('heliograph')}\n"
    assert result.returncode == ExitCode.OK


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("missing", "arguments", "needed", "extras"),
    [
        ("click", ["--help"], "click", "cli"),
        ("click", ["modbus", "scan"], "click", "cli,modbus"),
        ("click", ["gateway"], "click", "gateway"),
        ("click", ["demo"], "click", "gateway"),
        ("click", ["collect"], "click", "cli,otel"),
        ("click", ["beam"], "click", "beam"),
        ("yaml", ["catalog", "list"], "PyYAML", "cli"),
        ("rich", ["catalog", "list"], "rich", "cli"),
        ("rich", ["modbus", "profiles"], "rich", "cli"),
        ("anyio", ["cluster", "node", "--name", "a@127.0.0.1"], "anyio", "cluster"),
        ("anyio", ["gateway", "--print-default"], "anyio", "gateway"),
        ("google", ["demo"], "opentelemetry-proto", "gateway"),
        ("pymodbus", ["demo"], "pymodbus", "gateway"),
    ],
)
def test_missing_package_names_the_extra_that_provides_it(
    missing: str, arguments: list[str], needed: str, extras: str
) -> None:
    code = f"""
        import sys
        sys.modules[{missing!r}] = None
        from heliograph._cli import main
        sys.exit(main({arguments!r}))
    """

    result = run_process(sys.executable, "-c", textwrap.dedent(code), FORCE_COLOR="1")

    assert result.stderr == (f"heliograph: this command needs {needed}: {install_hint(extras)}\n")
    assert result.stdout == ""
    assert result.returncode == ExitCode.INVALID


@pytest.mark.medium
def test_the_version_needs_no_extra() -> None:
    code = "import sys; sys.modules['click'] = None; from heliograph._cli import main; "

    result = run_process(sys.executable, "-c", f"{code}sys.exit(main(['--version']))")

    assert result.stdout == f"heliograph {version('heliograph')}\n"
    assert result.returncode == ExitCode.OK


@pytest.mark.medium
def test_missing_internal_module_raises() -> None:
    code = """
        import sys
        sys.modules["heliograph._cli.lazy_commands"] = None
        from heliograph._cli import main
        main([])
    """

    assert "ModuleNotFoundError" in run_process(sys.executable, "-c", textwrap.dedent(code)).stderr


@pytest.mark.medium
@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (["--help"], ExitCode.OK),
        (["catalog", "show", "no.such.event"], ExitCode.FINDINGS),
        (["catalog", "lsit"], ExitCode.USAGE),
        (["catalog", "check", "nowhere.yaml"], ExitCode.UNREACHABLE),
        (["catalog", "check", "uninstalled"], ExitCode.INVALID),
    ],
)
def test_exit_codes(arguments: list[str], code: ExitCode) -> None:
    assert main(arguments) == code


@pytest.mark.medium
def test_data_goes_to_stdout_and_messages_to_stderr(tmp_path: Path) -> None:
    result = run_cli_process("catalog", "new", "shop", cwd=tmp_path)

    assert result.stdout == "shop.yaml\n"
    assert result.stderr == "Next: edit it, then run: heliograph catalog check shop.yaml\n"


@pytest.mark.thorough
@pytest.mark.parametrize("arguments", [["catalog", "list"], ["catalog", "list", "--json"]])
def test_broken_pipe_exits_silently_with_0(arguments: list[str]) -> None:
    with subprocess.Popen(
        [
            sys.executable,
            "-c",
            f"import sys; from heliograph._cli import main; input(); sys.exit(main({arguments!r}))",
        ],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdout.close()
        process.stdin.write(b"go\n")
        process.stdin.close()
        stderr = process.stderr.read()

    assert stderr == b""
    assert process.returncode == ExitCode.OK


@pytest.mark.medium
def test_interrupt_exits_with_130(tmp_path: Path) -> None:
    pipe = tmp_path / "slow.yaml"
    os.mkfifo(pipe)
    with subprocess.Popen(
        [sys.executable, "-m", "heliograph", "catalog", "list", str(pipe)],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
    ) as process:
        # Close the FIFO, because Python only handles a signal that arrives just before a blocking
        # read when that read returns.
        with pipe.open("wb"):  # blocks until the command has opened the FIFO for reading
            process.send_signal(signal.SIGINT)
        assert process.stderr is not None
        stderr = process.stderr.read()

    assert process.returncode == ExitCode.INTERRUPTED
    assert b"Traceback" not in stderr


def test_interrupt_during_startup_exits_with_130(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(**_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("heliograph._cli.root.root.main", interrupted)

    assert main(["catalog", "list"]) == ExitCode.INTERRUPTED


@pytest.mark.slow
@pytest.mark.parametrize(
    ("env", "colored", "table"),
    [
        ({}, False, False),
        ({"FORCE_COLOR": "1"}, True, True),
        ({"FORCE_COLOR": "1", "NO_COLOR": "1"}, False, True),
        ({"NO_COLOR": "1"}, False, False),
    ],
)
def test_color_and_tables_follow_the_environment(
    env: dict[str, str], *, colored: bool, table: bool
) -> None:
    clean = {"FORCE_COLOR": "", "NO_COLOR": ""} | env

    text = run_cli_process("catalog", "list", "modboss", **clean).stdout

    assert ("\x1b[36m" in text) is colored
    assert ("─" in text) is table
    assert ("\t" in text) is not table


@pytest.mark.thorough
@pytest.mark.parametrize(("forced", "shown"), [("", "Käse"), ("1", "K\\xe4se")])
def test_unencodable_output_does_not_fail(tmp_path: Path, forced: str, shown: str) -> None:
    (tmp_path / "shop.yaml").write_text(
        "{catalog: shop, version: 1.0.0, brief: A, events: {shop.x: {brief: Käse}}}", "utf-8"
    )

    env = {"PYTHONIOENCODING": "ascii", "FORCE_COLOR": forced}
    result = run_cli_process("catalog", "list", "shop.yaml", cwd=tmp_path, **env)

    assert result.returncode == ExitCode.OK
    assert shown in result.stdout


MODULE = Path(heliograph.__file__).with_name("__main__.py")


def test_cli_runs_as_a_module(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "argv", ["heliograph", "--version"])

    with pytest.raises(SystemExit) as end:
        runpy.run_path(str(MODULE), run_name="__main__")

    assert end.value.code == ExitCode.OK
    assert capsys.readouterr().out.startswith("heliograph ")


def test_importing_the_module_runs_nothing() -> None:
    assert "main" in runpy.run_path(str(MODULE), run_name="another")
