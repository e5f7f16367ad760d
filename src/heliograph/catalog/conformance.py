# SPDX-License-Identifier: Apache-2.0
"""Check executed events against their catalog.

A checker for an event is made when the event is first executed, so a check costs a few dictionary
look-ups and type tests. A violation names types, never values: they may be sensitive, and
violations are logged and exported. The one exception is a value outside the closed set of a public
field.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from decimal import Decimal
from itertools import count
from traceback import StackSummary
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias, get_args

from heliograph._util.files.problems import did_you_mean, listing, nearest, shorten
from heliograph.catalog.errors import ConformanceError, Violation
from heliograph.telemetry import Error, Ok

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from heliograph import telemetry as core
    from heliograph.catalog.model import EventSpec, FieldSpec, Use

Mode: TypeAlias = Literal["raise", "report", "sample"]
"""What `enforce` does with a violation."""

VIOLATION: Final = "heliograph.catalog.violation"
"""The event that reports a violation; catalogued in heliograph.yaml."""

MAX_ELEMENTS: Final = 100
"""So many elements of an array are checked. Our choice: the cost must not grow with the data."""

# So many unknown names are remembered. Without the limit, an emitter with generated names could
# fill the memory.
_MAX_UNKNOWN: Final = 1024

_Check: TypeAlias = "Callable[[Any], str]"

_log = logging.getLogger(__name__)


# --- types ---


def _is_int(value: Any) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float | Decimal) and not isinstance(value, bool)


SCALAR_CHECKS: Final[Mapping[str, Callable[[Any], bool]]] = MappingProxyType(
    {
        "string": lambda value: isinstance(value, str),
        "int": _is_int,
        # An int passes for a float, as it does for a type checker; NaN and infinity are floats.
        # So does a Decimal, such as a price: it is exported as a number.
        "float": _is_number,
        "number": _is_number,
        "bool": lambda value: isinstance(value, bool),
        "bytes": lambda value: isinstance(value, bytes | bytearray | memoryview),
    }
)

_OTHER_CHECKS: Final[Mapping[str, Callable[[Any], bool]]] = MappingProxyType(
    {
        "map": lambda value: isinstance(value, Mapping),
        "any": lambda _: True,
        "result": lambda value: isinstance(value, Ok | Error),
        "exception": lambda value: isinstance(value, BaseException),
        "stacktrace": lambda value: isinstance(value, StackSummary),
    }
)


def fits(kind: str, value: Any) -> bool:
    """Return whether a value is of a catalog's type; an array needs only to be a list or tuple."""
    if kind.endswith("[]"):
        return isinstance(value, list | tuple)
    check = SCALAR_CHECKS.get(kind) or _OTHER_CHECKS[kind]
    return check(value)


# --- events ---


class Conformance:
    """Checks events against their specifications, aliases included."""

    def __init__(self, events: Mapping[str, EventSpec]) -> None:
        self._events = events
        self._namespaces = frozenset(name.partition(".")[0] for name in events)
        self._checkers: dict[str, _Checker] = {}
        self._unknown: dict[str, list[Violation]] = {}

    def concerns(self, event: str) -> bool:
        """Return whether an event belongs to the libraries of these catalogs.

        A name's first segment is the library's; a name without a dot is no library's.
        """
        first, dot, _ = event.partition(".")
        return not dot or first in self._namespaces

    def check(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> list[Violation]:
        checker = self._checkers.get(event)
        if checker is None:
            spec = self._events.get(event)
            if spec is None:
                return self._unknown_event(event)
            checker = self._checkers[event] = _Checker(spec)
        return checker.check(measurements, metadata)

    def _unknown_event(self, event: str) -> list[Violation]:
        violations = self._unknown.get(event)
        if violations is None:
            if len(self._unknown) >= _MAX_UNKNOWN:
                return [Violation(event, "", "no catalog declares it")]
            present = [name for name, spec in self._events.items() if spec.alias_of is None]
            suggestion = did_you_mean(event, present, "declare it, or correct the name")
            violations = [Violation(event, "", f"no catalog declares it; {suggestion}")]
            self._unknown[event] = violations
        return list(violations)


class _Checker:
    def __init__(self, spec: EventSpec) -> None:
        self._event = spec.name
        self._alias_of = spec.alias_of
        self._parts = (
            ("measurements", *_compile(spec.measurements)),
            ("metadata", *_compile(spec.metadata)),
        )

    def check(self, measurements: object, metadata: object) -> list[Violation]:
        violations: list[Violation] = []
        if self._alias_of is not None:
            problem = f"an old name; it is {self._alias_of} now"
            violations.append(Violation(self._event, "", problem))
        for (part, required, checks), given in zip(
            self._parts, (measurements, metadata), strict=True
        ):
            if not isinstance(given, Mapping):
                self._add(violations, part, f"expected a mapping, got {_name(given)}")
                continue
            misspelt: set[str] = set()
            for key, value in given.items():
                check = checks.get(key)
                if check is None:
                    absent = checks.keys() - given.keys()
                    misspelt.update(nearest(str(key), absent)[:1])
                    suggestion = did_you_mean(str(key), absent)
                    problem = f"undeclared; {suggestion}" if suggestion else "undeclared"
                    self._add(violations, f"{part}.{shorten(str(key))}", problem)
                elif (value is not None or key in required) and (problem := check(value)):
                    self._add(violations, f"{part}.{key}", problem)
            for key in required:
                if key not in given and key not in misspelt:
                    self._add(violations, f"{part}.{key}", "missing")
        return violations

    def _add(self, violations: list[Violation], path: str, problem: str) -> None:
        violations.append(Violation(self._event, path, problem))


def _compile(uses: Sequence[Use]) -> tuple[tuple[str, ...], dict[str, _Check]]:
    checks = {use.key: _check_of(use.field) for use in uses}
    return tuple(use.key for use in uses if use.required), checks


def _name(value: object) -> str:
    return type(value).__name__


def _check_of(field: FieldSpec) -> _Check:
    """Return a function that returns the problem with a value of the field, or an empty text."""
    kind = field.type
    if not kind.endswith("[]"):
        return _check_one(kind, field)
    check_element = _check_one(kind.removesuffix("[]"), field)

    def check_array(value: Any) -> str:
        if not fits(kind, value):
            return f"expected {kind}, got {_name(value)}"
        for index, element in enumerate(value[:MAX_ELEMENTS]):
            if problem := check_element(element):
                return f"element {index}: {problem}"
        return ""

    return check_array


def _check_one(kind: str, field: FieldSpec) -> _Check:
    scalar = SCALAR_CHECKS.get(kind)
    values = frozenset(field.values)

    def check_type(value: Any) -> str:
        if kind == "result" and isinstance(value, BaseException):
            return ""  # a standalone module has no `Error` to put it in
        return "" if fits(kind, value) else f"expected {kind}, got {_name(value)}"

    def check_scalar(value: Any) -> str:
        return "" if scalar(value) else f"expected {kind}, got {_name(value)}"  # type: ignore[misc]  # not None where it is used

    def check_value(value: Any) -> str:
        if problem := check_type(value):
            return problem
        if value in values:
            return ""
        if field.sensitive:
            return "not among its declared values"
        listed = listing(map(str, field.values))
        return f"{shorten(repr(value))} is not among its declared values ({listed})"

    if values:
        return check_value
    return check_type if scalar is None else check_scalar


def enforce(
    conformance: Conformance,
    mode: Mode,
    rate: float,
    telemetry: core.Telemetry,
    catalog_of: Callable[[str], str | None],
) -> core.Observation:
    """Check what `telemetry` executes until the observation is closed.

    See `Catalog.enforce`.
    """
    if mode not in get_args(Mode):
        raise ValueError(f"mode is {mode!r}; it must be one of {', '.join(get_args(Mode))}")
    if not 0 < rate <= 1:
        raise ValueError(f"rate is {rate!r}; it must be above 0 and at most 1")

    if mode == "raise":

        def insist(
            event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
        ) -> None:
            if not conformance.concerns(event):
                return
            if violations := conformance.check(event, measurements, metadata):
                raise ConformanceError(event, violations)

        return telemetry.observe(insist, on_failure="raise")

    reporter = _Reporter(telemetry, catalog_of)

    def report(event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]) -> None:
        if event == VIOLATION or not conformance.concerns(event):
            return
        if violations := conformance.check(event, measurements, metadata):
            reporter.report(event, violations)

    if mode == "report" or rate == 1:
        return telemetry.observe(report)

    # Check every n-th execution of each event, and the first. A random choice could miss rare
    # events.
    interval = round(1 / rate)
    turns: dict[str, count[int]] = {}

    def sample(event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]) -> None:
        turn = turns.get(event)
        if turn is None:
            turn = count() if len(turns) >= _MAX_UNKNOWN else turns.setdefault(event, count())
        if next(turn) % interval == 0:
            report(event, measurements, metadata)

    return telemetry.observe(sample)


class _Reporter:
    """Executes an event for each violating event, and logs the first of each name."""

    def __init__(self, telemetry: core.Telemetry, catalog_of: Callable[[str], str | None]) -> None:
        self._telemetry = telemetry
        self._catalog_of = catalog_of
        self._logged: set[str] = set()

    def report(self, event: str, violations: Sequence[Violation]) -> None:
        problems = [str(violation) for violation in violations]
        metadata: dict[str, Any] = {"event_name": event, "problems": problems}
        if (catalog := self._catalog_of(event)) is not None:
            metadata["catalog"] = catalog
        self._telemetry.execute(VIOLATION, {"count": len(problems)}, metadata)
        if event not in self._logged and len(self._logged) < _MAX_UNKNOWN:
            self._logged.add(event)
            _log.warning("%s does not conform to its catalog: %s", event, "; ".join(problems))
