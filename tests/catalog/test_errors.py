# SPDX-License-Identifier: Apache-2.0
"""The messages and base classes of the catalog's exceptions."""

from __future__ import annotations

import pickle

import pytest

from heliograph._util.files.problems import (
    FileProblem,
    FileProblems,
    StopReadingError,
    did_you_mean,
    shorten,
)
from heliograph.catalog import (
    CatalogError,
    ConfigError,
    ConformanceError,
    LocatedError,
    PatternError,
    UnknownCatalogError,
    Violation,
    Where,
)

WHERE = Where("shop.yaml", 3, 5, "events.shop.order")


@pytest.mark.parametrize(
    ("fault", "text"),
    [
        (
            FileProblem("broken", WHERE, "fix it"),
            "shop.yaml:3:5: broken in events.shop.order; fix it",
        ),
        (FileProblem("broken", Where("shop.yaml", 1, 1, "")), "shop.yaml:1:1: broken"),
        (FileProblem("broken", fix="fix it"), "broken; fix it"),
    ],
)
def test_problem_is_formatted_as_one_line(fault: FileProblem, text: str) -> None:
    assert str(fault) == text


def test_problem_without_a_file_has_no_location() -> None:
    fault = FileProblem("broken")

    assert (fault.file, fault.line, fault.column, fault.path) == (None, None, None, "")


def test_located_error_has_one_line_per_problem() -> None:
    error = LocatedError([FileProblem("a"), FileProblem("b")])

    assert str(error) == "a\nb"


@pytest.mark.parametrize(
    ("error", "bases"),
    [
        (CatalogError([]), (LocatedError, ValueError)),
        (UnknownCatalogError([]), (CatalogError, LookupError)),
        (ConfigError([]), (LocatedError, ValueError)),
        (PatternError("a"), (LookupError,)),
        (ConformanceError("a", []), (ValueError,)),
    ],
)
def test_errors_derive_from_builtin_exceptions(error: Exception, bases: tuple[type, ...]) -> None:
    assert all(isinstance(error, base) for base in bases)


@pytest.mark.parametrize(
    "error",
    [
        UnknownCatalogError([FileProblem("broken", WHERE)]),
        PatternError("a.*", "did you mean 'b'?"),
        ConformanceError("a", [Violation("a", "metadata.b", "missing")]),
    ],
)
def test_errors_survive_pickling(error: Exception) -> None:
    copy = pickle.loads(pickle.dumps(error))

    assert type(copy) is type(error)
    assert str(copy) == str(error)
    assert copy.__dict__ == error.__dict__


def test_pattern_error_includes_its_suggestions() -> None:
    assert str(PatternError("a")) == "no event matches 'a'"
    assert str(PatternError("a", "try b")) == "no event matches 'a'; try b"


def test_conformance_error_lists_all_violations() -> None:
    error = ConformanceError("a.b", [Violation("a.b", "metadata.c", "missing"), UNKNOWN])

    assert str(error) == "a.b: metadata.c: missing; no catalog declares it"


UNKNOWN = Violation("a.b", "", "no catalog declares it")


@pytest.mark.parametrize(
    ("word", "answer"),
    [
        ("schemaa", "did you mean 'schema'?"),
        ("strng", "did you mean 'string' or 'strings'?"),
        ("SCHEMA", "did you mean 'schema'?"),
        ("abcd", "did you mean 'abcz', 'abcy' or 'abcx'?"),
        ("qqqq", "look it up"),
    ],
)
def test_suggestion_for_a_misspelled_name(word: str, answer: str) -> None:
    known = ["schema", "string", "strings", "abcx", "abcy", "abcz"]

    assert did_you_mean(word, known, "look it up") == answer


def test_long_text_is_truncated() -> None:
    assert shorten("x" * 60) == "x" * 60
    assert shorten("x" * 61) == "x" * 59 + "…"


def test_duplicate_problem_is_reported_once() -> None:
    faults = FileProblems()

    faults.add("broken", WHERE)
    faults.add("broken", WHERE)

    assert len(faults) == 1


def test_problems_are_truncated_at_the_limit() -> None:
    faults = FileProblems()
    for number in range(FileProblems.LIMIT - 1):
        faults.add(str(number), WHERE)

    with pytest.raises(StopReadingError):
        faults.add("one too many", WHERE)

    assert faults[-1].message == "too many errors"
