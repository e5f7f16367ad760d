# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import contextlib
import io
import json
import logging
import re

import pytest
from rich.text import Text

from heliograph._cli.logs import log_to
from heliograph._cli.output import Output, plural


@pytest.mark.parametrize(
    ("count", "words", "expected"),
    [
        (0, ("event",), "0 events"),
        (1, ("event",), "1 event"),
        (2, ("event",), "2 events"),
        (2, ("info", "info"), "2 info"),
    ],
)
def test_plural(count: int, words: tuple[str, ...], expected: str) -> None:
    assert plural(count, *words) == expected


def test_tabs_and_line_breaks_in_cells_become_spaces(capsys: pytest.CaptureFixture[str]) -> None:
    Output("x", json=False).table(("A", "B"), [("a\tb", "c\nd\re")])

    assert capsys.readouterr().out == "a b\tc d e\n"


@pytest.mark.parametrize("force_color", ["", "1"])
def test_control_characters_are_replaced(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, force_color: str
) -> None:
    monkeypatch.setenv("FORCE_COLOR", force_color)
    monkeypatch.setenv("COLUMNS", "80")
    hostile = "a\x1b[2J\x7f\x9bz"
    shown = "a␛[2J␡\ufffdz"
    output = Output("x", json=False)

    output.line(hostile)
    output.note(hostile)
    output.table(("A", "B"), [("b", hostile)])
    output.show(Text.assemble((hostile, "bold"), hostile))

    captured = capsys.readouterr()
    assert captured.err == f"{shown}\n"
    plain = re.sub(r"\x1b\[[\d;]*m", "", captured.out)
    assert plain.count(shown) == 4
    assert "\x1b" not in plain


def test_rich_markup_is_not_interpreted(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("COLUMNS", "80")

    Output("x", json=False).table(("A", "B"), [("[red]a[/red]", ":smile: string[]")])

    out = capsys.readouterr().out
    assert "[red]a[/red]" in out
    assert ":smile: string[]" in out


def test_json_ignores_force_color(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")
    output = Output("catalog x", json=True)

    output.document({"name": "Käse"})

    assert not output.rich
    assert json.loads(capsys.readouterr().out) == {
        "version": 2,
        "command": "catalog x",
        "name": "Käse",
    }


@pytest.mark.parametrize(
    ("terminal", "term", "rich"), [(True, "xterm", True), (True, "dumb", False), (False, "", False)]
)
def test_rich_output_requires_a_capable_terminal(
    monkeypatch: pytest.MonkeyPatch, term: str, *, terminal: bool, rich: bool
) -> None:
    monkeypatch.delenv("FORCE_COLOR", raising=False)
    monkeypatch.setenv("TERM", term)
    monkeypatch.setattr("sys.stdout.isatty", lambda: terminal)

    assert Output("x", json=False).rich is rich


def test_broken_pipe_under_a_table_reaches_the_root_command(monkeypatch):
    class ClosedPipe(io.StringIO):
        def write(self, _text):
            raise BrokenPipeError

    monkeypatch.setenv("FORCE_COLOR", "1")
    with contextlib.redirect_stdout(ClosedPipe()), pytest.raises(BrokenPipeError):
        Output("list", json=False).table(["name"], [["a"]])


def test_json_log_includes_the_stack_trace(capsys, monkeypatch):
    logger = logging.Logger("heliograph")  # noqa: LOG001 - leaves the real logger unchanged
    with monkeypatch.context() as patch:
        patch.setattr(logging, "getLogger", lambda _name: logger)
        log_to(Output("gateway", json=True), "gateway")

    logger.error("Request failed", exc_info=LookupError("no device"))

    assert (
        json.loads(capsys.readouterr().out)["message"] == "Request failed\nLookupError: no device"
    )
