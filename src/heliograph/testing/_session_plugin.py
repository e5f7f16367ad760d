# SPDX-License-Identifier: Apache-2.0
"""The part of the pytest plugin that needs catalogs. It is only imported if a run uses them."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from inspect import signature
from pathlib import Path
from typing import Any

import pytest

from heliograph import default
from heliograph._core.declared_catalogs import imported_catalogs
from heliograph._core.policy import ALL_NAMESPACES, set_unreadable
from heliograph._util.files.reading_and_writing import write_bytes
from heliograph.catalog import Catalog, CatalogError, Document, load
from heliograph.catalog._find import load_installed, load_known, with_embedded
from heliograph.catalog._policy import register
from heliograph.testing._coverage import Coverage
from heliograph.testing._event_matching import assertion_listeners, matcher
from heliograph.testing._strict_checks import Findings, RunObserver

_log = logging.getLogger("heliograph.catalog")

BUFFER_PLUGIN_NAME = "heliograph-early-events"

_XDIST_OUTPUT_KEY = "heliograph"
"""The key under which a pytest-xdist worker passes its results to the controller."""

# `telemetry_catalogs` needs no hook wrappers, so the import must succeed with an old pluggy too.
HAS_HOOK_WRAPPERS = "wrapper" in signature(pytest.hookimpl).parameters
_hook_wrapper = (
    pytest.hookimpl(wrapper=True, tryfirst=True) if HAS_HOOK_WRAPPERS else pytest.hookimpl()
)


def apply_catalogs(config: pytest.Config, catalogs: Sequence[str]) -> None:
    """Make the catalogs known to the process. Nothing is validated, so an error is not fatal."""
    try:
        _load_catalogs(config, catalogs)
    except pytest.UsageError as failure:
        set_unreadable("telemetry_catalogs", [ALL_NAMESPACES])
        _log.warning("Failure messages withhold undeclared values: %s", failure)


class SessionPlugin:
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
        self._config = config
        self._catalog_names: Sequence[str] = config.getini("telemetry_catalogs")
        self._catalog, self._named_documents = _load_catalogs(config, self._catalog_names)
        strict = bool(config.getoption("telemetry_strict"))
        self._observer = RunObserver(self._catalog, strict=strict, root=config.rootpath)
        self._outside = Findings()
        self._last_phase = Findings()  # kept until pytest has created the phase's report
        self._from_setup: set[object] = set()  # the findings that the call phase has inherited
        self._errors: list[str] = []
        self._coverage: Coverage | None = None
        self._worker_catalogs: dict[str, dict[str, Any]] = {}  # of standalone modules, by name
        # There is no buffer if a `conftest.py` has loaded this plugin.
        if (buffer := config.pluginmanager.get_plugin(BUFFER_PLUGIN_NAME)) is not None:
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
        findings = self._observer.current = Findings()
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
