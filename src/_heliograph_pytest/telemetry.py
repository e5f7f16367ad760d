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

from collections.abc import Callable, Iterator
from contextlib import suppress
from types import LazyImportType

import pytest

lazy from heliograph.testing import Captured, FrozenClock, capture, frozen_clock
lazy from heliograph.testing._session_plugin import (
    BUFFER_PLUGIN_NAME,
    HAS_HOOK_WRAPPERS,
    SessionPlugin,
    apply_catalogs,
)
lazy from heliograph.testing._strict_checks import EventBuffer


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
        buffer = EventBuffer()
        early_config.add_cleanup(buffer.close)
        early_config.pluginmanager.register(buffer, BUFFER_PLUGIN_NAME)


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
        if not HAS_HOOK_WRAPPERS:
            raise pytest.UsageError("the --telemetry options require pluggy 1.2 or later")
        config.pluginmanager.register(SessionPlugin(config), "heliograph-run")
    elif catalogs := config.getini("telemetry_catalogs"):
        apply_catalogs(config, catalogs)


def __dir__() -> list[str]:
    """Hide the lazy imports from pytest, which would load them by reading every attribute."""
    return [name for name, value in globals().items() if not isinstance(value, LazyImportType)]
