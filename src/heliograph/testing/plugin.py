# SPDX-License-Identifier: Apache-2.0
"""The pytest plugin: fixtures for events and a frozen clock, and checks against the catalogs.

It is active as soon as heliograph is installed, and does nothing by itself:

*   The fixture `telemetry_events` holds every event executed during the test, `telemetry_clock`
    freezes the clocks.
*   `--telemetry-strict` fails a test that emitted an event which no catalog knows or which does not
    conform to its catalog.
*   `--telemetry-coverage` lists at the end which catalogued events no test emitted; strict does so
    too. `--telemetry-coverage-json FILE` writes it down, `--telemetry-fail-under PERCENT` fails
    the run.
*   `telemetry_catalogs` in pytest's configuration names the catalogs: installed ones by name, files
    by paths relative to the root folder. Without it all installed catalogs are known.
*   `@pytest.mark.telemetry_lenient(*patterns, reason=...)` lets a test emit what it likes, or what
    the patterns match.

It observes the default dispatcher, in every thread. An event counts for the test that runs when it
is emitted, fixtures included; what is emitted while none runs, as at an import, fails the run.
"""

from __future__ import annotations

import os
from contextlib import suppress
from inspect import signature
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from heliograph.telemetry import default
from heliograph.testing.capture import capture
from heliograph.testing.clock import frozen_clock
from heliograph.testing.event_matching import matcher

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator, Sequence

    from heliograph.catalog import Catalog
    from heliograph.testing.capture import Captured
    from heliograph.testing.clock import FrozenClock
    from heliograph.testing.coverage import Coverage

_OUTPUT = "heliograph"
"""The key under which a worker of pytest-xdist hands its part to the controller."""

# Every pytest run imports this module, so the import must succeed with an old pluggy too.
_HAS_HOOK_WRAPPERS = "wrapper" in signature(pytest.hookimpl).parameters
_hook_wrapper = (
    pytest.hookimpl(wrapper=True, tryfirst=True) if _HAS_HOOK_WRAPPERS else pytest.hookimpl()
)


@pytest.fixture
def telemetry_events() -> Iterator[Captured]:
    """Every event executed during this test, with assertions; see `heliograph.testing.Captured`."""
    with capture() as events:
        yield events


@pytest.fixture
def telemetry_clock() -> Iterator[FrozenClock]:
    """Time that the test moves on, and span contexts from 1; see `heliograph.testing`."""
    with frozen_clock() as clock:
        yield clock


def _percent(text: str) -> float:
    value = float(text)
    if not 0 <= value <= 100:
        raise ValueError  # argparse makes its message of it
    return value


_percent.__name__ = "percentage from 0 to 100"  # the word in that message


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declare the options and settings."""
    group = parser.getgroup("telemetry", "telemetry (heliograph)")
    group.addoption(
        "--telemetry-strict",
        action="store_true",
        help="fail a test that emits an event that is unknown or differs from its catalog; "
        "implies --telemetry-coverage",
    )
    group.addoption(
        "--telemetry-coverage",
        action="store_true",
        help="list at the end which catalogued events no test emitted",
    )
    group.addoption(
        "--telemetry-coverage-json",
        metavar="FILE",
        help="write that list to a file; implies --telemetry-coverage",
    )
    group.addoption(
        "--telemetry-fail-under",
        metavar="PERCENT",
        type=_percent,
        help="fail if fewer of the catalogued events were emitted; implies --telemetry-coverage",
    )
    parser.addini(
        "telemetry_catalogs",
        "catalogs by name or path from the root folder; all installed ones by default",
        type="args",
        default=[],
    )


def pytest_configure(config: pytest.Config) -> None:
    """Begin to observe events, if an option asks for it."""
    config.addinivalue_line(
        "markers",
        "telemetry_lenient(*patterns, reason=None): let the test emit events that match one of "
        "the patterns, or any event, against --telemetry-strict",
    )
    asked = ("strict", "coverage", "coverage_json", "fail_under")
    if (path := config.getoption("telemetry_coverage_json")) is not None:
        with suppress(OSError):  # which fails the run at its end
            (config.invocation_params.dir / path).parent.mkdir(parents=True, exist_ok=True)
    if any(config.getoption(f"telemetry_{option}") not in (False, None) for option in asked):
        if not _HAS_HOOK_WRAPPERS:
            raise pytest.UsageError("the --telemetry options require pluggy 1.2 or later")
        config.pluginmanager.register(_Run(config), "heliograph-run")


class _Run:
    def __init__(self, config: pytest.Config) -> None:
        from heliograph.testing.strict_checks import Findings, Watch

        self._config = config
        self._catalogs: Sequence[str] = config.getini("telemetry_catalogs")
        self._catalog = _load(config, self._catalogs)
        strict = bool(config.getoption("telemetry_strict"))
        self._watch = Watch(self._catalog, strict=strict, root=config.rootpath)
        self._new_findings: Callable[[], Findings] = Findings
        self._outside = Findings()
        self._faults: list[str] = []
        self._coverage: Coverage | None = None
        self._observation = default().observe(self._watch.see)

    def pytest_unconfigure(self) -> None:
        self._observation.close()

    # -- Tests ------------------------------------------------------------------------------------

    @_hook_wrapper
    def pytest_runtest_protocol(self) -> Generator[None, object, object]:
        findings = self._watch.current = self._new_findings()
        try:
            return (yield)
        finally:
            self._watch.current = None
            # Between its last phase and now another thread may have gone on emitting.
            self._outside.merge(findings.found)

    @_hook_wrapper
    def pytest_runtest_setup(self, item: pytest.Item) -> Generator[None, None, None]:
        # What was found in setting up fails the call, so that the test itself is still run.
        try:
            yield
        except BaseException:
            self._add_section(item, "setup")
            raise

    @_hook_wrapper
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, None, None]:
        yield from self._phase(item, "call")

    @_hook_wrapper
    def pytest_runtest_teardown(self, item: pytest.Item) -> Generator[None, None, None]:
        yield from self._phase(item, "teardown")

    def _phase(self, item: pytest.Item, when: str) -> Generator[None, None, None]:
        try:
            yield
        except BaseException:
            self._add_section(item, when)
            raise
        if text := self._take(item):
            pytest.fail(
                f"{text}\n"
                "fix the code that emits it, or the catalog; mark a test that means it by "
                "@pytest.mark.telemetry_lenient",
                pytrace=False,
            )

    def _add_section(self, item: pytest.Item, when: str) -> None:
        """Add to a failure that has another reason."""
        if text := self._take(item):
            item.add_report_section(when, "telemetry", text)

    def _take(self, item: pytest.Item) -> str:
        assert self._watch.current is not None  # a phase is part of a protocol
        try:
            lenient = _lenient(item)
        except (TypeError, ValueError) as failure:
            return f"telemetry_lenient: {failure}"
        return self._watch.current.take(lenient)

    # -- The end ----------------------------------------------------------------------------------

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        """Take over what a worker of pytest-xdist has seen."""
        # A worker that crashed has left nothing.
        part = getattr(node, "workeroutput", {}).get(_OUTPUT, {"emitted": [], "outside": []})
        self._watch.emitted.update(part["emitted"])
        self._outside.load(part["outside"])  # each has imported the same modules

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        self._outside.merge(self._watch.outside.found)
        output = getattr(self._config, "workeroutput", None)
        if output is not None:
            output[_OUTPUT] = {
                "emitted": sorted(self._watch.emitted),
                "outside": self._outside.dump(),
            }
            return
        if self._config.getoption("collectonly"):
            return
        self._coverage = self._measure()
        if (path := self._config.getoption("telemetry_coverage_json")) is not None:
            self._write(self._config.invocation_params.dir / path, self._coverage.to_json())
        wanted = self._config.getoption("telemetry_fail_under")
        if wanted is not None and self._coverage.percent < wanted:
            got = f"{self._coverage.percent:.2f} %"
            self._faults.append(f"telemetry coverage is {got}, less than the {wanted:g} % wanted")
        if (self._faults or self._outside.found) and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def _measure(self) -> Coverage:
        from heliograph.catalog.find import own_names
        from heliograph.testing.coverage import Coverage

        # heliograph's own events are always known, but to be covered only where they are named.
        named = {Path(each).stem for each in self._catalogs}
        left_out = own_names() - named if named else {"heliograph"}
        documents = [each for each in self._catalog.documents if each.name not in left_out]
        return Coverage(documents, self._watch.emitted, untouched_count=bool(self._catalogs))

    def _write(self, path: Path, text: str) -> None:
        from heliograph._util.files.reading_and_writing import write_bytes

        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            write_bytes(path, text.encode())
        except OSError as failure:
            self._faults.append(f"telemetry coverage could not be written: {failure}")

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if text := self._outside.take():
            terminalreporter.write_sep("=", "telemetry outside of tests", red=True)
            terminalreporter.write_line(text)
        if self._coverage is not None:
            terminalreporter.write_sep("=", "telemetry coverage")
            for line in self._coverage.lines(self._watch.shorten):
                terminalreporter.write_line(line)
        for fault in self._faults:
            terminalreporter.write_line(fault, red=True)


def _load(config: pytest.Config, catalogs: Sequence[str]) -> Catalog:
    from heliograph.catalog import Catalog, CatalogError, load
    from heliograph.catalog.find import own_names

    def place(each: str) -> str | Path:
        is_path = each.endswith((".yaml", ".yml")) or "/" in each or os.sep in each
        return config.rootpath / each if is_path else each

    try:
        if not catalogs:
            return load()
        # What is tested may use any part of heliograph, so the events of all its parts are known.
        given = load(*map(place, catalogs)).documents
        taken = {document.name for document in given}
        others = [name for name in own_names() if name not in taken]
        return Catalog([*given, *(load(*others).documents if others else ())])
    except (CatalogError, ImportError) as failure:
        raise pytest.UsageError(f"telemetry_catalogs: {failure}") from failure


def _lenient(item: pytest.Item) -> list[Callable[[str], bool]]:
    """Tell which events a test may emit as it likes."""
    allowed: list[Callable[[str], bool]] = []
    for mark in item.iter_markers("telemetry_lenient"):
        if unknown := mark.kwargs.keys() - {"reason"}:
            raise TypeError(f"unknown argument {min(unknown)!r}; there are patterns and reason=")
        allowed += map(matcher, mark.args) if mark.args else [lambda _: True]
    return allowed
