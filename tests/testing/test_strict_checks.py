# SPDX-License-Identifier: Apache-2.0
"""`RunObserver` and `Findings`: which violations are reported, and at which line."""

from __future__ import annotations

import _thread
import threading
from collections.abc import Iterator, Mapping
from inspect import currentframe
from pathlib import Path
from typing import Any

import pytest

from heliograph import Telemetry
from heliograph.catalog import Catalog, load_text
from heliograph.testing import capture
from heliograph.testing._event_matching import matcher
from heliograph.testing._strict_checks import MAX_FINDINGS, MAX_LISTED, Findings, RunObserver
from tests.support.timeouts import WAIT_TIMEOUT_S

HERE = Path(__file__)
SHOP = """\
catalog: shop
version: 1.0.0
brief: A shop
fields:
  amount: {type: int, brief: Pieces}
  order_id: {type: string, brief: Id}
events:
  shop.order.placed: {brief: Placed, measurements: [amount], metadata: ["order_id?"]}
  shop.order.lost: {brief: Lost}
  shop.order.losst: {brief: Old name, deprecated: {renamed_to: shop.order.lost}}
"""
CATALOG = Catalog([load_text(SHOP, file=str(HERE.parent / "shop.yaml"))])


def current_line() -> int:
    """Return the caller's line number."""
    frame = currentframe()
    assert frame is not None
    assert frame.f_back is not None
    return frame.f_back.f_lineno


def start_observer(telemetry: Telemetry, *, strict: bool = True) -> RunObserver:
    observer = RunObserver(CATALOG, strict=strict, root=HERE.parent)
    telemetry.observe(observer.observe)
    return observer


@pytest.fixture
def observer(telemetry: Telemetry) -> RunObserver:
    return start_observer(telemetry)


def take_report(observer: RunObserver) -> list[str]:
    return observer.outside.take().report().splitlines()


class TestRunObserver:
    def test_conforming_event_is_not_a_finding(
        self, telemetry: Telemetry, observer: RunObserver
    ) -> None:
        telemetry.execute("shop.order.placed", {"amount": 1}, {"order_id": "A"})

        assert take_report(observer) == []

    def test_finding_has_event_location_problems_and_declaration(
        self, telemetry: Telemetry, observer: RunObserver
    ) -> None:
        telemetry.execute("shop.order.placed", {}, {"order": "A"})
        emitted = current_line() - 1

        assert take_report(observer) == [
            "emitted, but not as the catalog declares:",
            f"shop.order.placed, emitted at test_strict_checks.py:{emitted}",
            "  measurements.amount: missing",
            "  metadata.order: undeclared; did you mean 'order_id'?",
            "  declared at shop.yaml:8",
        ]

    def test_undeclared_event_is_a_finding_with_a_suggestion(
        self, telemetry: Telemetry, observer: RunObserver
    ) -> None:
        telemetry.execute("shop.order.place", {})

        (problem,) = take_report(observer)[2:]
        assert problem.startswith("  no catalog declares it; did you mean 'shop.order.placed'")

    def test_deprecated_name_is_a_finding(
        self, telemetry: Telemetry, observer: RunObserver
    ) -> None:
        telemetry.execute("shop.order.losst", {})

        assert take_report(observer)[2] == "  deprecated name; renamed to shop.order.lost"

    def test_uncheckable_event_is_a_finding(
        self, telemetry: Telemetry, observer: RunObserver
    ) -> None:
        class Unreadable(Mapping[str, Any]):
            def __getitem__(self, key: str) -> Any:
                raise KeyError(key)

            def __len__(self) -> int:
                return 1

            def __iter__(self) -> Iterator[str]:
                raise OSError("gone")

        telemetry.execute("shop.order.placed", Unreadable())

        assert take_report(observer)[2] == "  can't be checked: OSError: gone"

    def test_only_declared_events_are_recorded_as_emitted(
        self, telemetry: Telemetry, observer: RunObserver
    ) -> None:
        telemetry.execute("shop.order.lost", {"undeclared": 1})
        telemetry.execute("a.b", {})

        assert observer.emitted == {"shop.order.lost"}

    def test_non_strict_mode_records_only_names(self, telemetry: Telemetry) -> None:
        observer = start_observer(telemetry, strict=False)
        telemetry.execute("shop.order.lost", {"undeclared": 1})

        assert observer.emitted == {"shop.order.lost"}
        assert take_report(observer) == []

    def test_findings_are_attributed_to_the_running_test(
        self, telemetry: Telemetry, observer: RunObserver
    ) -> None:
        observer.current = Findings()
        telemetry.execute("a.b", {})

        assert take_report(observer) == []
        assert "a.b, emitted at" in observer.current.take().report()


class TestLocations:
    def test_location_skips_the_event_handle(
        self, telemetry: Telemetry, observer: RunObserver
    ) -> None:
        telemetry.event("a.b").execute({})
        emitted = current_line() - 1

        assert take_report(observer)[1] == f"a.b, emitted at test_strict_checks.py:{emitted}"

    def test_span_is_located_at_its_with_statement(
        self, telemetry: Telemetry, observer: RunObserver
    ) -> None:
        with telemetry.span("a.b"):
            opened = current_line() - 1

        assert [text for text in take_report(observer) if "emitted at" in text] == [
            f"a.b.start, emitted at test_strict_checks.py:{opened}",
            f"a.b.stop, emitted at test_strict_checks.py:{opened}",
        ]

    def test_decorated_function_is_located_at_its_caller(
        self, telemetry: Telemetry, observer: RunObserver
    ) -> None:
        @telemetry.traced("a.b")
        def work() -> None: ...

        work()
        called = current_line() - 1

        assert take_report(observer)[1] == f"a.b.start, emitted at test_strict_checks.py:{called}"

    def test_location_skips_an_active_capture(
        self, telemetry: Telemetry, observer: RunObserver
    ) -> None:
        with capture(telemetry=telemetry):
            telemetry.execute("a.b", {})
            emitted = current_line() - 1

        assert take_report(observer)[1] == f"a.b, emitted at test_strict_checks.py:{emitted}"

    def test_file_outside_the_root_keeps_its_absolute_path(self, telemetry: Telemetry) -> None:
        observer = RunObserver(CATALOG, strict=True, root=HERE.parent / "elsewhere")
        telemetry.observe(observer.observe)
        telemetry.execute("a.b", {})

        assert f"emitted at {HERE}:" in take_report(observer)[1]

    def test_location_is_unknown_without_a_python_caller(
        self, telemetry: Telemetry, observer: RunObserver
    ) -> None:
        done = threading.Event()
        telemetry.observe(lambda *_: done.set())
        _thread.start_new_thread(telemetry.execute, ("a.b", {}))
        done.wait(WAIT_TIMEOUT_S)

        assert take_report(observer)[1] == "a.b, emitted at an unknown location"


class TestFindings:
    def test_repeated_finding_is_listed_once_with_its_count(self) -> None:
        findings = Findings()
        for _ in range(3):
            findings.add("a.b", ["wrong"], "x.py:1")
        findings.add("a.b", ["wrong"], "x.py:2")

        assert findings.take().report().splitlines() == [
            "emitted, but not as the catalog declares:",
            "a.b, emitted at x.py:1 (3 times)",
            "  wrong",
            "a.b, emitted at x.py:2",
            "  wrong",
        ]

    def test_take_clears_the_findings(self) -> None:
        findings = Findings()
        findings.add("a.b", ["wrong"], "x.py:1")

        assert findings.take().report()
        assert findings.take().report() == ""

    def test_exempt_events_are_omitted(self) -> None:
        findings = Findings()
        findings.add("a.b", ["wrong"], "x.py:1")
        findings.add("c.d", ["wrong"], "x.py:2")

        assert "a.b" not in findings.take([matcher("a.*"), matcher("x")]).report()

    def test_findings_are_bounded_and_the_list_is_truncated(self) -> None:
        findings = Findings()
        for number in range(MAX_FINDINGS + 5):
            findings.add("a.b", ["wrong"], f"x.py:{number}")

        lines = findings.take().report().splitlines()
        assert len(lines) == 1 + 2 * MAX_LISTED + 1
        assert lines[-1] == f"and {MAX_FINDINGS - MAX_LISTED} more"
