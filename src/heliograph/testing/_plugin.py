# SPDX-License-Identifier: Apache-2.0
"""The pytest plugin: fixtures for events and a frozen clock, and validation against catalogs.

pytest loads it whenever heliograph is installed, but it does nothing until you use one of these:

*   The fixture `telemetry_events` captures every event emitted during the test, and
    `telemetry_clock` freezes the clocks.
*   `--telemetry-strict` fails a test that emits an undeclared event, or one that violates its
    catalog. It also lists asserted names that their namespace doesn't declare.
*   `--telemetry-coverage` lists the declared events that no test emitted, as strict mode also
    does. `--telemetry-coverage-json FILE` writes that report to a file, and
    `--telemetry-fail-under PERCENT` fails the run below a threshold.
*   `telemetry_catalogs` in pytest's configuration selects the catalogs: installed ones by name, and
    files by their path relative to the root directory. The default is all known catalogs.
    Events of other libraries are validated against their own catalogs in either case. The
    catalogs' expected exceptions apply to every test, and failure messages omit sensitive fields.
*   `@pytest.mark.telemetry_lenient(*patterns, reason=...)` exempts a test's events, or those that
    match the patterns, from validation.

The plugin observes the default dispatcher in every thread. An event is attributed to the test that
is running, including its fixtures. A violation outside any test, such as on import, or in a test
that is skipped, fails the run. So does one in the setup or teardown of an `xfail` test.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import suppress
from inspect import signature
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from heliograph import default
from heliograph._core.declared_catalogs import imported_catalogs
from heliograph._core.policy import ALL_NAMESPACES, set_unreadable
from heliograph.testing._capture import Captured, capture
from heliograph.testing._clock import FrozenClock, frozen_clock
from heliograph.testing._event_matching import assertion_listeners, matcher

if TYPE_CHECKING:
    from heliograph.catalog import Catalog, Document
    from heliograph.testing._coverage import Coverage

_log = logging.getLogger("heliograph.catalog")

_BUFFER_PLUGIN_NAME = "heliograph-early-events"

_XDIST_OUTPUT_KEY = "heliograph"
"""The key under which a pytest-xdist worker passes its results to the controller."""

# Every pytest run imports this module, so the import must succeed with an old pluggy too.
_HAS_HOOK_WRAPPERS = "wrapper" in signature(pytest.hookimpl).parameters
_hook_wrapper = (
    pytest.hookimpl(wrapper=True, tryfirst=True) if _HAS_HOOK_WRAPPERS else pytest.hookimpl()
)


@pytest.fixture
def telemetry_events() -> Iterator[Captured]:
    """Capture every event emitted during this test. See `heliograph.testing.Captured`."""
    with capture() as events:
        yield events


@pytest.fixture
def telemetry_clock() -> Iterator[FrozenClock]:
    """Freeze heliograph's clocks for this test. See `heliograph.testing.frozen_clock`."""
    with frozen_clock() as clock:
        yield clock


def _parse_percent(text: str) -> float:
    value = float(text)
    if not 0 <= value <= 100:
        raise ValueError  # argparse turns this into its error message
    return value


_parse_percent.__name__ = "percentage from 0 to 100"  # argparse uses the name in that message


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
        help="list the declared events that no test emitted",
    )
    group.addoption(
        "--telemetry-coverage-json",
        metavar="FILE",
        help="write that list to a file; implies --telemetry-coverage",
    )
    group.addoption(
        "--telemetry-fail-under",
        metavar="PERCENT",
        type=_parse_percent,
        help="fail if fewer of the declared events were emitted; implies --telemetry-coverage",
    )
    parser.addini(
        "telemetry_catalogs",
        "catalog names, or paths relative to the root directory (default: all known catalogs)",
        type="args",
        default=[],
    )


def _is_enabled(get_option: Callable[[str], object]) -> bool:
    """Return whether any option requires observing the run's events."""
    return (
        bool(get_option("telemetry_strict") or get_option("telemetry_coverage"))
        or get_option("telemetry_coverage_json") is not None
        or get_option("telemetry_fail_under") is not None
    )


def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Buffer the events that importing `conftest.py` emits.

    The catalogs are only loaded afterward, because a `conftest.py` may make them available.
    """
    if _is_enabled(vars(early_config.known_args_namespace).get):
        from heliograph.testing._strict_checks import EventBuffer

        buffer = EventBuffer()
        early_config.add_cleanup(buffer.close)
        early_config.pluginmanager.register(buffer, _BUFFER_PLUGIN_NAME)


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker, and start observing events if an option requires it."""
    config.addinivalue_line(
        "markers",
        "telemetry_lenient(*patterns, reason=None): let the test emit events that match one of "
        "the patterns or handles, or any event, despite --telemetry-strict",
    )
    if (path := config.getoption("telemetry_coverage_json")) is not None:
        with suppress(OSError):  # writing the report fails later, and reports the error
            (config.invocation_params.dir / path).parent.mkdir(parents=True, exist_ok=True)
    if _is_enabled(config.getoption):
        if not _HAS_HOOK_WRAPPERS:
            raise pytest.UsageError("the --telemetry options require pluggy 1.2 or later")
        config.pluginmanager.register(_SessionPlugin(config), "heliograph-run")
    elif catalogs := config.getini("telemetry_catalogs"):
        _apply_catalogs(config, catalogs)


def _apply_catalogs(config: pytest.Config, catalogs: Sequence[str]) -> None:
    """Make the catalogs known to the process. Nothing is validated, so an error is not fatal."""
    try:
        _load_catalogs(config, catalogs)
    except pytest.UsageError as failure:
        set_unreadable("telemetry_catalogs", [ALL_NAMESPACES])
        _log.warning("Failure messages withhold undeclared values: %s", failure)


class _SessionPlugin:
    """The hooks of a run that validates events or measures their coverage.

    While a test runs, the observer adds violations to its `current` findings. After each phase,
    those that the test doesn't exempt either fail it, or are attached to its failure. Violations
    that no test can report are collected in `_outside`, and fail the run. They come from:

    *   the observer's `outside` findings, which it uses while no test is running;
    *   a phase that turns out to be skipped, by way of `_last_phase`;
    *   the setup and teardown of an `xfail` test, in the same way;
    *   `current`, if events arrive after a test's last phase;
    *   pytest-xdist workers, each of which sends its `_outside` to the controller.
    """

    def __init__(self, config: pytest.Config) -> None:
        from heliograph.testing._strict_checks import Findings, RunObserver

        self._config = config
        self._catalog_names: Sequence[str] = config.getini("telemetry_catalogs")
        self._catalog, self._named_documents = _load_catalogs(config, self._catalog_names)
        strict = bool(config.getoption("telemetry_strict"))
        self._observer = RunObserver(self._catalog, strict=strict, root=config.rootpath)
        self._new_findings: Callable[[], Findings] = Findings
        self._outside = Findings()
        self._last_phase = Findings()  # kept until pytest has created the phase's report
        self._from_setup: set[object] = set()  # the findings that the call phase has inherited
        self._errors: list[str] = []
        self._coverage: Coverage | None = None
        self._worker_catalogs: dict[str, dict[str, Any]] = {}  # of standalone modules, by name
        # There is no buffer if a `conftest.py` has loaded this plugin.
        if (buffer := config.pluginmanager.get_plugin(_BUFFER_PLUGIN_NAME)) is not None:
            buffer.close()
            buffer.replay(self._observer)
        self._observation = default().observe(self._observer.observe)
        if strict:
            assertion_listeners.append(self._observer.check_asserted)
            config.add_cleanup(lambda: assertion_listeners.remove(self._observer.check_asserted))

    def pytest_unconfigure(self) -> None:
        self._observation.close()

    # -- Tests ------------------------------------------------------------------------------------

    @_hook_wrapper
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        findings = self._observer.current = self._new_findings()
        with suppress(TypeError, ValueError):  # `_take_findings` reports an invalid marker
            findings.lenient = _get_lenient_matchers(item)
        try:
            return (yield)
        finally:
            self._observer.current = None
            # Another thread may have emitted events after the test's last phase.
            self._outside.merge(findings.counts)

    @_hook_wrapper
    def pytest_runtest_setup(self, item: pytest.Item) -> Generator[None]:
        # Violations during setup fail the call phase instead, so that the test still runs.
        try:
            yield
        except BaseException:
            self._add_section(item, "setup")
            raise

    @_hook_wrapper
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None]:
        assert self._observer.current is not None  # every phase runs inside pytest_runtest_protocol
        self._from_setup = set(self._observer.current.counts)
        yield from self._run_phase(item, "call")

    @_hook_wrapper
    def pytest_runtest_teardown(self, item: pytest.Item) -> Generator[None]:
        yield from self._run_phase(item, "teardown")

    @_hook_wrapper
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        # A skipped test can't fail, and a shared fixture that it has set up doesn't run again.
        counts = self._last_phase.take().counts
        if report.when == "call" and hasattr(report, "wasxfail"):  # only the test itself may fail
            counts = {finding: counts[finding] for finding in counts if finding in self._from_setup}
        if report.skipped:
            self._outside.merge(counts)
        return report

    def _run_phase(self, item: pytest.Item, when: str) -> Generator[None]:
        try:
            yield
        except BaseException:
            self._add_section(item, when)
            raise
        if text := self._take_findings(item):
            pytest.fail(
                f"{text}\n"
                "fix the emitting code or the catalog; if this is intentional, mark the test with "
                "@pytest.mark.telemetry_lenient",
                pytrace=False,
            )

    def _add_section(self, item: pytest.Item, when: str) -> None:
        """Attach the violations to the report of a test that failed for another reason."""
        if text := self._take_findings(item):
            item.add_report_section(when, "telemetry", text)

    def _take_findings(self, item: pytest.Item) -> str:
        assert self._observer.current is not None  # every phase runs inside pytest_runtest_protocol
        try:
            lenient = _get_lenient_matchers(item)
        except (TypeError, ValueError) as failure:
            return f"telemetry_lenient: {failure}"
        self._last_phase = self._observer.current.take(lenient)
        return self._last_phase.report()

    # -- End of the session -----------------------------------------------------------------------

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        """Merge the results of a pytest-xdist worker."""
        results = getattr(node, "workeroutput", {}).get(_XDIST_OUTPUT_KEY)
        if results is None:  # the worker has crashed
            return
        self._observer.emitted.update(results["emitted"])
        self._outside.load(results["outside"])  # all workers report the same import-time events
        self._observer.asserted.load(results["asserted"])
        self._worker_catalogs.update(results["standalone"])

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        self._outside.merge(self._observer.outside.counts)
        output = getattr(self._config, "workeroutput", None)
        if output is not None:
            output[_XDIST_OUTPUT_KEY] = {
                "emitted": sorted(self._observer.emitted),
                "outside": self._outside.dump(),
                "asserted": self._observer.asserted.dump(),
                "standalone": imported_catalogs(),
            }
            return
        if self._config.getoption("collectonly"):
            return
        self._coverage = self._measure_coverage()
        if (path := self._config.getoption("telemetry_coverage_json")) is not None:
            self._write_report(self._config.invocation_params.dir / path, self._coverage.to_json())
        threshold = self._config.getoption("telemetry_fail_under")
        if threshold is not None and self._coverage.percent < threshold:
            actual = f"{self._coverage.percent:.2f} %"
            self._errors.append(
                f"telemetry coverage is {actual}, below the required {threshold:g} %"
            )
        if (self._errors or self._outside.counts) and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def _measure_coverage(self) -> Coverage:
        from heliograph.catalog._find import with_embedded
        from heliograph.testing._coverage import Coverage

        if self._catalog_names:  # the events of other libraries don't count
            return Coverage(self._named_documents, self._observer.emitted, count_untouched=True)
        embedded = self._worker_catalogs | imported_catalogs()
        documents = [
            document
            for document in with_embedded(self._catalog.documents, embedded.values())
            if document.name != "heliograph"
        ]
        return Coverage(documents, self._observer.emitted, count_untouched=False)

    def _write_report(self, path: Path, text: str) -> None:
        from heliograph._util.files.reading_and_writing import write_bytes

        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            write_bytes(path, text.encode())
        except OSError as failure:
            self._errors.append(f"telemetry coverage could not be written: {failure}")

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if text := self._outside.report():
            terminalreporter.write_sep("=", "telemetry outside of tests", red=True)
            terminalreporter.write_line(text)
        if text := self._observer.asserted.report("asserted"):
            terminalreporter.write_sep("=", "telemetry assertions", yellow=True)
            terminalreporter.write_line(text)
        if self._coverage is not None:
            terminalreporter.write_sep("=", "telemetry coverage")
            for line in self._coverage.lines(self._observer.shorten):
                terminalreporter.write_line(line)
        for error in self._errors:
            terminalreporter.write_line(error, red=True)


def _load_catalogs(
    config: pytest.Config, catalogs: Sequence[str]
) -> tuple[Catalog, Sequence[Document]]:
    """Return all catalogs that events are validated against, and those that are named."""
    from heliograph.catalog import Catalog, CatalogError, load
    from heliograph.catalog._find import load_installed, load_known
    from heliograph.catalog._policy import register

    def resolve(name: str) -> str | Path:
        is_path = name.endswith((".yaml", ".yml")) or "/" in name or os.sep in name
        return config.rootpath / name if is_path else name

    try:
        if not catalogs:
            return Catalog(load_known(config.rootpath)), ()
        # The code under test may use any library, so load all installed catalogs too.
        named = load(*map(resolve, catalogs)).documents
        others = load_installed(named, protect_displaced=True)
        register(others)
        return Catalog([*named, *others]), named
    except (CatalogError, ImportError) as failure:
        raise pytest.UsageError(f"telemetry_catalogs: {failure}") from failure


def _get_lenient_matchers(item: pytest.Item) -> list[Callable[[str], bool]]:
    """Return predicates for the events that the test's markers exempt from validation."""
    matchers: list[Callable[[str], bool]] = []
    for mark in item.iter_markers("telemetry_lenient"):
        if unknown := mark.kwargs.keys() - {"reason"}:
            raise TypeError(f"unknown argument {min(unknown)!r}; expected patterns and reason=")
        if mark.args:
            matchers += map(matcher, mark.args)
        else:
            matchers.append(lambda _event: True)
    return matchers
