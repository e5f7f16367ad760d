# SPDX-License-Identifier: Apache-2.0
"""Real tracebacks keep their location and lose their secrets when the page stores them.

The files in `tracebacks` were recorded on Python 3.11 with SQLAlchemy 2.1, pydantic 2.14, asyncpg
0.32, psycopg 3.3 and NumPy 2.4. Only their directories were changed. Each one comes from a function
in `shop/views.py`, which passes `SQL_PARAMETER` to its query if it has one.
"""

from __future__ import annotations

import traceback
from pathlib import Path

import pytest

from heliograph.catalog._redaction.display_redactor import DisplayRedactor
from heliograph.web._panels.display_data import attributes
from heliograph.web._panels.stack_traces import failed_line_first, failure_location
from tests.support.history_samples import build_log, build_span

TRACEBACKS = Path(__file__).with_name("tracebacks")
SQL_PARAMETER = "correct-horse-battery"
FAILING_FUNCTIONS = {
    "asyncpg_argument": "asyncpg_argument",
    "asyncpg_executemany": "asyncpg_executemany",
    "asyncpg_task_group": "find_user",
    "numpy_choice": "numpy_choice",
    "psycopg_argument": "psycopg_argument",
    "pydantic_validation": "pydantic_validation",
    "sqlalchemy_asyncpg": "sqlalchemy_asyncpg",
    "sqlalchemy_commit": "sqlalchemy_commit",
}


def read_traceback(name):
    return (TRACEBACKS / f"{name}.txt").read_text("utf-8")


def store(text):
    """Return a stack trace as the page stores it."""
    return DisplayRedactor().attributes(attributes({"exception.stacktrace": text}))[
        "exception.stacktrace"
    ]


def format_raised(function, *arguments):
    try:
        function(*arguments)
    except Exception:  # noqa: BLE001 - any exception is formatted
        return traceback.format_exc()
    raise AssertionError


def fail(message):
    raise ValueError(message)


@pytest.mark.parametrize(("name", "function"), FAILING_FUNCTIONS.items())
def test_failure_is_located_in_the_view(name, function):
    stored = store(read_traceback(name))

    location = failure_location(stored)
    assert (location.file, location.function) == ("shop/views.py", function)
    assert failed_line_first(stored)[0].text.endswith(f"in {function}")


@pytest.mark.parametrize("name", FAILING_FUNCTIONS)
def test_sql_parameter_is_redacted(name):
    assert SQL_PARAMETER not in store(read_traceback(name))


def test_long_message_keeps_its_beginning():
    stored = store(read_traceback("pydantic_validation"))

    assert "ValidationError: 30 validation errors for list[Item]\n0.price" in stored
    assert stored.endswith("…")


@pytest.mark.parametrize(
    "file",
    [
        "<string>",
        "<attrs generated init shop.Order>",
        "parsers.pyx",
        "/usr/lib64/python3.11/json/decoder.py",
    ],
)
def test_generated_compiled_and_standard_library_frames_are_folded(file):
    text = f'  File "/srv/shop/views.py", line 3, in order\n  File "{file}", line 2, in run\nError'

    assert failure_location(store(text)).function == "order"


def test_private_key_in_a_long_message_is_redacted():
    key = "-----BEGIN PRIVATE KEY-----\n" + f"{'MIIE' * 16}\n" * 50 + "-----END PRIVATE KEY-----"

    stored = store(format_raised(fail, f"cannot use {key}"))

    assert "MIIE" not in stored
    assert failure_location(stored).function == "fail"


def test_multipart_field_in_a_message_is_redacted():
    body = 'Content-Disposition: form-data; name="password"\r\n\r\nhunter2\r\n'

    assert "hunter2" not in store(format_raised(fail, body))


def test_unclosed_secret_in_a_cause_does_not_swallow_later_frames():
    def wrap(message):
        try:
            fail(message)
        except ValueError as error:
            raise LookupError from error

    stored = store(format_raised(wrap, "password='hunter2"))

    assert "hunter2" not in stored
    assert failure_location(stored).function == "wrap"


def test_recursion_marker_is_not_a_cause():
    def walk(depth):
        return walk(depth - 1) if depth else fail("no parent")

    def view():
        try:
            walk(8)
        except ValueError as error:
            raise LookupError from error

    lines = failed_line_first(store(format_raised(view)))

    assert [line.text for line in lines if line.kind == "cause"] == [
        "Caused by ValueError: no parent"
    ]


@pytest.mark.parametrize(
    "text",
    [
        f"{'x' * 370} postgres://shop:hunter2{'0' * 20}@db/shop",
        f"rejected eyJhbGciOiJSUzI1NiJ9.eyJhunter2{'a' * 600}.c2lnbmF0dXJl",
    ],
    ids=["url", "jwt"],
)
def test_truncation_does_not_defeat_the_redaction_of_other_text(text):
    span = build_span("a", message=text, attributes={"exception.message": text})
    log = build_log(body=text)

    assert "hunter2" not in str([DisplayRedactor().record(span), DisplayRedactor().record(log)])


def url_cut_inside_its_password(length):
    return f"{'x' * (length - 30)} postgres://shop:hunter2{'0' * 20}@db/shop"


@pytest.mark.parametrize(
    "fields",
    [
        {"name": url_cut_inside_its_password(120)},
        {"attributes": {"db.query.text": url_cut_inside_its_password(1000)}},
        {"attributes": {"replicas": [url_cut_inside_its_password(400)]}},
        {"attributes": {"settings": {"database": url_cut_inside_its_password(400)}}},
    ],
    ids=["name", "statement", "list", "mapping"],
)
def test_names_statements_and_nested_strings_are_redacted_before_truncation(fields):
    span = DisplayRedactor().record(build_span("a", **fields))

    assert "postgres://" in str(span)
    assert "hunter2" not in str(span)
