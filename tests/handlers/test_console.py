# SPDX-License-Identifier: Apache-2.0
"""The console handler's line format, indentation, colors and outputs."""

from __future__ import annotations

import asyncio
import io
import os
import re
import struct
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph import Error, Ok, Telemetry
from heliograph._util.formatting import format_duration
from heliograph.handlers import Console, console_line
from heliograph.modboss import UnreachableError
from heliograph.testing import frozen_clock

if sys.platform != "win32":
    import fcntl
    import pty
    import termios


@pytest.fixture(autouse=True)
def frozen_environment(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Freeze the clocks, and clear the environment variables that control colors."""
    for name in ("NO_COLOR", "FORCE_COLOR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("TERM", "xterm")
    with frozen_clock(time_ns=1_767_323_045_006_000_000):
        yield


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def printed_fields(
    measurements: Mapping[str, Any], metadata: Mapping[str, Any] | None = None, **options: Any
) -> str:
    """Return an event's printed line without its time and name."""
    output = io.StringIO()
    Console(output, **options)("shop.order.placed", measurements, metadata or {})
    _, _, rest = output.getvalue().partition("shop.order.placed")
    return rest.strip()


class TestLineFormat:
    def test_line_has_the_time_name_and_fields(self) -> None:
        output = io.StringIO()
        Console(output)("shop.order.placed", {"count": 1}, {"order_id": "A-17"})
        (line,) = output.getvalue().splitlines()
        assert re.fullmatch(
            r"\d\d:\d\d:05\.006  shop\.order\.placed {19}  count=1  order_id=A-17", line
        )

    @pytest.mark.medium
    def test_line_uses_the_events_system_time(self) -> None:
        output = io.StringIO()
        console = Console(output)
        console("a.b", {"system_time": 1_500_000_000_123_456_789}, {})
        console("a.b", {"system_time": "noon"}, {})
        assert re.findall(r"\d\d\.\d{3}", output.getvalue()) == ["00.123", "05.006"]

    @pytest.mark.medium
    def test_fields_are_aligned_after_the_name(self) -> None:
        output = io.StringIO()
        console = Console(output, width=10)
        for name in ("a.b", "a.longer", "a.much.longer.name"):
            console(name, {"n": 1}, {})
        columns = [line.index("n=1") for line in output.getvalue().splitlines()]
        assert columns == [26, 26, 34]

    @pytest.mark.medium
    @pytest.mark.parametrize(
        ("measurements", "metadata", "expected"),
        [
            ({"duration": 250}, {}, "duration=250"),  # only a span's is known to be in nanoseconds
            ({"duration": 1.5}, {}, "duration=1.5"),
            ({"duration": True}, {}, "duration=true"),
            ({"monotonic_time": 1, "system_time": 1, "n": 2}, {}, "n=2"),
            ({}, {"telemetry_span_context": 1, "stacktrace": [], "k": 1}, "k=1"),
            ({}, {"result": Ok(7)}, "result=Ok(7)"),
            ({}, {"result": Ok()}, "result=Ok()"),
            ({}, {"result": Error("no stock")}, 'result=Error("no stock")'),
            ({}, {"result": Error(ValueError("x"))}, 'result=Error("ValueError: x")'),
            ({}, {"reason": KeyError("k")}, "reason=\"KeyError: 'k'\""),
            ({}, {"text": "two words", "none": None}, 'text="two words"  none=null'),
            ({}, {"list": [1, "a", [2, 3]]}, 'list="1, a, (2, 3)"'),
            ({}, {"object": {"a": 1, "b": {"c": None}}}, 'object="a: 1, b: (c: null)"'),
            ({}, {"reason": UnreachableError("plc: off")}, 'reason="plc: off"'),
            (
                {},
                {"reason": OSError(2, "No such file", "a.log")},
                "reason=\"No such file: 'a.log'\"",
            ),
            ({}, {"reason": TimeoutError("no values for 12 s")}, 'reason="no values for 12 s"'),
            ({}, {"reason": TimeoutError()}, "reason=TimeoutError"),
            ({}, {"long": "x" * 1000}, f'long="{"x" * 120}… (1000 characters)"'),
        ],
    )
    def test_values_are_human_readable(
        self, measurements: dict[str, Any], metadata: dict[str, Any], expected: str
    ) -> None:
        assert printed_fields(measurements, metadata) == expected

    @pytest.mark.medium
    def test_catalog_provides_units_and_hides_sensitive_fields(self, shop_catalog: Path) -> None:
        carried = ({"count": 1, "wait": 2500, "margin": 0.5}, {"order_id": "x", "card": "4111"})
        assert printed_fields(*carried, catalog=shop_catalog) == "count=1  wait=2.50 µs  order_id=x"

    @pytest.mark.medium
    @given(st.text(st.characters()), st.text(st.characters()))
    def test_line_never_has_control_characters(self, key: str, text: str) -> None:
        output = io.StringIO()
        Console(output)(text, {key: 1}, {key: text, text: [key]})
        line = output.getvalue()
        assert line.endswith("\n")
        assert line[:-1].isprintable()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("columns", "lines"),
    [
        (120, ["count=1  order_id=A-1047  method=card"]),
        (80, ["count=1  order_id=A-1047", "method=card"]),
        (30, ["", "count=1", "order_id=A-1047", "method=card"]),
    ],
)
def test_terminal_lines_wrap_between_fields(columns: int, lines: list[str]) -> None:
    ours, theirs = pty.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
    with open(theirs, "w") as terminal:  # noqa: PTH123 - a descriptor
        Console(terminal, color=False)(
            "shop.order.placed", {"count": 1}, {"order_id": "A-1047", "method": "card"}
        )
        # The kernel forwards the output in pieces, so read up to an end marker.
        print("END", end="", file=terminal, flush=True)
        printed = b""
        while not printed.endswith(b"END"):
            printed += os.read(ours, 1000)
    os.close(ours)

    first, *rest = printed.decode().removesuffix("END").splitlines()
    assert [first.partition("shop.order.placed")[2].strip(), *map(str.strip, rest)] == lines


class TestDurations:
    @pytest.mark.parametrize(
        ("nanoseconds", "expected"),
        [
            (0, "0 ns"),
            (1, "1 ns"),
            (999, "999 ns"),
            (1000, "1.00 µs"),
            (9_994, "9.99 µs"),
            (9_996, "10.0 µs"),
            (99_960, "100 µs"),
            (999_499, "999 µs"),
            (999_500, "1.00 ms"),
            (7_204_000, "7.20 ms"),
            (999_500_000, "1.00 s"),
            (59_940_000_000, "59.9 s"),
            (59_960_000_000, "1 min 00 s"),
            (123_000_000_000, "2 min 03 s"),
            (3_599_600_000_000, "1 h 00 min"),
            (3_600_000_000_000 * 30, "30 h 00 min"),
            (-7_204_000, "-7.20 ms"),
        ],
    )
    def test_duration_is_scaled_to_a_readable_unit(self, nanoseconds: int, expected: str) -> None:
        assert format_duration(nanoseconds) == expected

    @pytest.mark.medium
    @given(st.integers(1000, 59_949_999_999))
    def test_duration_has_three_significant_digits(self, nanoseconds: int) -> None:
        number, unit = format_duration(nanoseconds).split(" ")
        assert len(number.replace(".", "")) == 3
        size = {"µs": 1e3, "ms": 1e6, "s": 1e9}[unit]
        assert float(number) * size == pytest.approx(nanoseconds, rel=0.0051)


def indents(output: io.StringIO) -> list[tuple[int, str]]:
    """Return indentation and name of each line."""
    found = [re.match(r"\S+  ( *)(\S+)", line) for line in output.getvalue().splitlines()]
    return [(len(match[1]) // 2, match[2]) for match in found if match]


class TestSpans:
    @pytest.fixture
    def output(self, telemetry: Telemetry) -> io.StringIO:
        output = io.StringIO()
        telemetry.observe(Console(output))
        return output

    @pytest.mark.medium
    def test_nested_events_are_indented(self, telemetry: Telemetry, output: io.StringIO) -> None:
        def operate() -> None:
            with telemetry.span("outer"):
                telemetry.execute("a.point", {})
                with telemetry.span("inner"):
                    telemetry.execute("a.point", {})
                raise ValueError("x")

        with pytest.raises(ValueError, match="x"):
            operate()
        telemetry.execute("a.point", {})
        assert indents(output) == [
            (0, "outer.start"),
            (1, "a.point"),
            (1, "inner.start"),
            (2, "a.point"),
            (1, "inner.stop"),
            (0, "outer.exception"),
            (0, "a.point"),
        ]

    @pytest.mark.medium
    def test_concurrent_tasks_do_not_indent_each_other(
        self, telemetry: Telemetry, output: io.StringIO
    ) -> None:
        async def work(turn: asyncio.Event) -> None:
            with telemetry.span("work"):
                await turn.wait()
                telemetry.execute("a.point", {})

        async def main() -> None:
            turn = asyncio.Event()
            with telemetry.span("main"):
                tasks = [asyncio.ensure_future(work(turn)) for _ in range(2)]
                await asyncio.sleep(0)
                turn.set()
                await asyncio.gather(*tasks)

        asyncio.run(main())
        assert sorted(set(indents(output))) == [
            (0, "main.start"),
            (0, "main.stop"),
            (1, "work.start"),
            (1, "work.stop"),
            (2, "a.point"),
        ]

    @pytest.mark.medium
    def test_consoles_track_depth_separately(self, telemetry: Telemetry) -> None:
        everything, outer = io.StringIO(), io.StringIO()
        telemetry.attach_many(
            "everything", ["o.start", "i.start", "i.stop", "o.stop"], Console(everything)
        )
        telemetry.attach_many("outer", ["i.start", "i.stop"], Console(outer))
        with telemetry.span("o"), telemetry.span("i"):
            pass
        assert indents(everything) == [(0, "o.start"), (1, "i.start"), (1, "i.stop"), (0, "o.stop")]
        assert indents(outer) == [(0, "i.start"), (0, "i.stop")]

    @pytest.mark.medium
    def test_deleted_console_does_not_indent_the_next_one(self) -> None:
        for number in range(20):
            output = io.StringIO()
            Console(output)("a.start", {}, {"telemetry_span_context": number})

            assert indents(output) == [(0, "a.start")]

    @pytest.mark.medium
    def test_unended_spans_indent_up_to_a_limit(
        self, telemetry: Telemetry, output: io.StringIO
    ) -> None:
        for number in range(200):
            telemetry.execute("a.start", {}, {"telemetry_span_context": number})
        assert max(indents(output)) == (8, "a.start")

    @pytest.mark.medium
    def test_duplicate_starts_and_unmatched_ends_are_tolerated(
        self, telemetry: Telemetry, output: io.StringIO
    ) -> None:
        same = {"telemetry_span_context": "same"}
        for event in ("a.start", "a.start", "a.stop", "a.stop"):
            telemetry.execute(event, {}, same)
        telemetry.execute("a.start", {})
        assert indents(output)[2:] == [(0, "a.stop"), (0, "a.stop"), (0, "a.start")]


class TestColors:
    @pytest.mark.medium
    @pytest.mark.parametrize(
        ("environment", "terminal", "colored"),
        [
            ({}, True, True),
            ({}, False, False),
            ({"TERM": "dumb"}, True, False),
            ({"NO_COLOR": "1"}, True, False),
            ({"NO_COLOR": ""}, True, True),
            ({"FORCE_COLOR": "1"}, False, True),
            ({"FORCE_COLOR": "1", "TERM": "dumb"}, False, True),
            ({"FORCE_COLOR": ""}, False, False),
            ({"FORCE_COLOR": "1", "NO_COLOR": "1"}, True, False),
        ],
    )
    def test_colors_depend_on_the_environment_and_the_terminal(
        self,
        monkeypatch: pytest.MonkeyPatch,
        environment: dict[str, str],
        terminal: bool,
        colored: bool,
    ) -> None:
        for name, value in environment.items():
            monkeypatch.setenv(name, value)
        output = Terminal() if terminal else io.StringIO()
        console = Console(output)
        for _ in range(2):
            console("a.b", {"n": 1}, {})
        assert ("\x1b[" in output.getvalue()) == colored

    @pytest.mark.medium
    @pytest.mark.parametrize("color", [True, False])
    def test_color_argument_overrides_detection(
        self, monkeypatch: pytest.MonkeyPatch, color: bool
    ) -> None:
        monkeypatch.setenv("NO_COLOR", "1")
        output = io.StringIO()
        Console(output, color=color)("a.b", {}, {})
        assert ("\x1b[" in output.getvalue()) == color

    @pytest.mark.medium
    @pytest.mark.parametrize(
        ("event", "metadata", "color"),
        [
            ("shop.checkout.start", {}, 36),
            ("shop.checkout.stop", {}, 32),
            ("shop.checkout.stop", {"result": Ok(1)}, 32),
            ("shop.checkout.stop", {"result": Error(1)}, 31),
            ("shop.checkout.exception", {}, 31),
            ("shop.order.placed", {}, 33),
            ("shop.order.seen", {}, 2),
            ("other.event", {}, 34),
        ],
    )
    def test_color_indicates_the_outcome(
        self, shop_catalog: Path, event: str, metadata: dict[str, Any], color: int
    ) -> None:
        output = io.StringIO()
        Console(output, color=True, catalog=shop_catalog)(event, {"n": 1}, metadata)
        assert f"\x1b[{color}m{event}" in output.getvalue()

    @pytest.mark.medium
    def test_colors_do_not_change_the_text(self) -> None:
        carried = ("a.b", {"n": 1, "duration": 5}, {"k": "v"})
        plain, colored = io.StringIO(), io.StringIO()
        Console(plain)(*carried)
        Console(colored, color=True)(*carried)
        assert re.sub(r"\x1b\[\d+m", "", colored.getvalue()) == plain.getvalue()


class TestOutput:
    @pytest.mark.medium
    def test_default_output_is_the_current_stderr(
        self, capsys: pytest.CaptureFixture[str], telemetry: Telemetry
    ) -> None:
        telemetry.attach("console", "a.b", console_line)
        telemetry.execute("a.b", {"n": 1})
        assert capsys.readouterr().err.endswith("n=1\n")

    @pytest.mark.medium
    def test_console_line_applies_its_config(self, telemetry: Telemetry) -> None:
        output = io.StringIO()
        config = {"output": output, "color": True, "width": 5}
        telemetry.attach("console", "a.b", console_line, config)
        telemetry.execute("a.b", {"n": 1})
        assert "\x1b[34ma.b  \x1b[0m" in output.getvalue()

    @pytest.mark.medium
    @pytest.mark.parametrize("name", ["stdout", "stderr"])
    def test_standard_stream_can_be_selected_by_name(
        self, capsys: pytest.CaptureFixture[str], telemetry: Telemetry, name: str
    ) -> None:
        telemetry.attach("console", "a.b", console_line, {"output": name})
        telemetry.execute("a.b", {"n": 1})
        printed = capsys.readouterr()._asdict()
        assert printed.pop({"stdout": "out", "stderr": "err"}[name]).endswith("n=1\n")
        assert [*printed.values()] == [""]

    @pytest.mark.parametrize(
        ("config", "error", "message"),
        [
            ({"output": "stduot"}, ValueError, "output must be stdout, stderr or .*, got 'stduot'"),
            ({"output": 1}, ValueError, "output must be .*, got 1"),
            ({"color": "no"}, TypeError, "color must be true or false, got the string 'no'"),
            ({"width": "wide"}, TypeError, "width must be an integer, got 'wide'"),
            ({"colour": True}, ValueError, "unknown option 'colour'; did you mean 'color'"),
        ],
    )
    def test_invalid_options_are_rejected_at_attach(
        self, telemetry: Telemetry, config: dict[str, Any], error: type[Exception], message: str
    ) -> None:
        with pytest.raises(error, match=message):
            telemetry.attach("console", "a.b", console_line, config)

    @pytest.mark.medium
    def test_unencodable_characters_are_escaped(self) -> None:
        raw = io.BytesIO()
        output = io.TextIOWrapper(raw, encoding="ascii", write_through=True)
        Console(output)("a.b.stop", {"duration": 1500}, {"name": "größe"})
        assert raw.getvalue().endswith(b"duration=1.50 \\xb5s  name=gr\\xf6\\xdfe\n")

    @pytest.mark.medium
    def test_closed_broken_or_missing_output_does_not_raise(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        class Broken(io.StringIO):
            def write(self, text: str) -> int:
                raise BrokenPipeError

        closed = io.StringIO()
        closed.close()
        for output in (closed, Broken()):
            Console(output)("a.b", {}, {})
        monkeypatch.setattr(sys, "stderr", None)
        Console()("a.b", {}, {})


@pytest.mark.medium
def test_output_only_needs_a_write_method() -> None:
    lines: list[str] = []
    output: Any = SimpleNamespace(write=lines.append)
    Console(output)("shop.tick", {}, {})
    assert "shop.tick" in "".join(lines)
