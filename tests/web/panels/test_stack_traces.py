# SPDX-License-Identifier: Apache-2.0
"""A stack trace keeps the application's frames, and folds those of libraries."""

from __future__ import annotations

import traceback
from typing import Any

import pytest

from heliograph.web._panels import application_packages as applications
from heliograph.web._panels.display_data import failed_code
from heliograph.web._panels.stack_traces import (
    failed_line_first,
    prepare_stack_trace,
    sole_group_member,
    without_folded_frames,
)
from tests.support.history_samples import NOW_NS, build_log, build_span

TRACE = """\
Traceback (most recent call last):
  File "/venv/lib/python3.11/site-packages/uvicorn/protocols/http.py", line 425, in run
    result = await app(scope)
             ^^^^^^^^^^^^^^^^
  File "/venv/lib/python3.11/site-packages/starlette/routing.py", line 7, in handle
  File "/srv/shop/main.py", line 12, in order
    return json.loads(text)
  File "/usr/lib/python3.11/json/decoder.py", line 3, in decode
json.decoder.JSONDecodeError: Expecting value

The above exception was the direct cause of the following exception:

Traceback (most recent call last):
  File "/srv/shop/main.py", line 14, in order
    raise LookupError
LookupError: A-17"""


def test_consecutive_library_frames_are_folded() -> None:
    assert prepare_stack_trace(TRACE).splitlines() == [
        "Traceback (most recent call last):",
        "  (2 frames of uvicorn, starlette)",
        "    · uvicorn/protocols/http.py:425 in run",
        "    · starlette/routing.py:7 in handle",
        '  File "/srv/shop/main.py", line 12, in order',
        "    return json.loads(text)",
        "  (1 frame of Python)",
        "    · json/decoder.py:3 in decode",
        "json.decoder.JSONDecodeError: Expecting value",
        "",
        "The above exception was the direct cause of the following exception:",
        "",
        "Traceback (most recent call last):",
        '  File "/srv/shop/main.py", line 14, in order',
        "    raise LookupError",
        "LookupError: A-17",
    ]


def test_last_frame_stays_if_there_are_no_application_frames() -> None:
    trace = TRACE.partition("\n\n")[0].replace("/srv", "/venv/site-packages")

    assert without_folded_frames(prepare_stack_trace(trace)).splitlines() == [
        "Traceback (most recent call last):",
        "  (3 frames of uvicorn, starlette, shop)",
        '  File "/usr/lib/python3.11/json/decoder.py", line 3, in decode',
        "json.decoder.JSONDecodeError: Expecting value",
    ]


@pytest.mark.parametrize("text", ["", "Error: no money\n    at pay (shop.js:3:7)", "{}"])
def test_stack_traces_of_other_languages_are_unchanged(text: str) -> None:
    assert prepare_stack_trace(text) == text


def test_long_stack_trace_loses_its_outermost_frames() -> None:
    lines = [f'  File "/srv/shop/main.py", line {number}, in order' for number in range(100)]

    stored = prepare_stack_trace("\n".join(lines))

    first, *rest = stored.splitlines()
    assert first == "…"
    assert rest == lines[-len(rest) :]
    assert 2900 < len(stored) <= 3002


def test_long_stack_trace_of_another_language_keeps_its_beginning() -> None:
    text = "Error: no money\n" + "    at pay (shop.js:3:7)\n" * 200

    assert prepare_stack_trace(text) == f"{text[:2999]}…"


def test_failed_line_comes_first_and_causes_follow() -> None:
    outer = '  File "/srv/shop/main.py", line 3, in buy\n    order()\n    ^^^^^^^\n'
    inner = '  File "/srv/shop/main.py", line 14'

    assert failed_line_first(prepare_stack_trace(TRACE.replace(inner, outer + inner))) == [
        ("place", 'File "/srv/shop/main.py", line 14, in order'),
        ("code", "raise LookupError"),
        ("place", 'File "/srv/shop/main.py", line 3, in buy'),
        ("code", "order()"),
        ("cause", "Caused by json.decoder.JSONDecodeError: Expecting value"),
        ("place", 'File "/srv/shop/main.py", line 12, in order'),
        ("code", "return json.loads(text)"),
        ("library", "(1 frame of Python)"),
        ("folded", "json/decoder.py:3 in decode"),
        ("library", "(2 frames of uvicorn, starlette)"),
        ("folded", "starlette/routing.py:7 in handle"),
        ("folded", "uvicorn/protocols/http.py:425 in run"),
    ]


def test_causes_without_messages_each_have_their_own_frames() -> None:
    frame = '  File "/srv/shop/main.py", line {}, in buy\n'.format
    text = f"{frame(1)}Caused by ExceptionGroup\n{frame(2)}Caused by shop.Declined\n{frame(3)}"

    assert failed_line_first(prepare_stack_trace(text), "OSError") == [
        ("place", frame(1).strip()),
        ("cause", "Caused by ExceptionGroup"),
        ("place", frame(2).strip()),
        ("cause", "Caused by shop.Declined"),
        ("place", frame(3).strip()),
    ]


def test_failed_task_of_an_exception_group_comes_first() -> None:
    def task() -> LookupError:
        try:
            raise LookupError("A-17")
        except LookupError as error:
            return error

    try:
        raise ExceptionGroup("tasks", [task()])
    except ExceptionGroup as group:
        lines = failed_line_first(prepare_stack_trace("".join(traceback.format_exception(group))))

    assert [text for kind, text in lines if kind != "place"] == [
        'raise LookupError("A-17")',
        "ExceptionGroup: tasks (1 sub-exception)",
        'raise ExceptionGroup("tasks", [task()])',
    ]


def test_folded_frames_have_their_own_limit():
    frames = "".join(f'  File "/site-packages/orm/a.py", line {n}, in f\n' for n in range(500))

    lines = prepare_stack_trace(f'  File "/srv/a.py", line 1, in g\n{frames}E').splitlines()

    assert lines[:3] == [
        '  File "/srv/a.py", line 1, in g',
        "  (500 frames of orm)",
        "    · orm/a.py:400 in f",
    ]
    assert len(lines) == 103


def caught(error, cause=None):
    try:
        raise error from cause
    except Exception as raised:  # noqa: BLE001 - it is returned
        return raised


def group(*members, cause=None):
    return caught(ExceptionGroup("tasks", members), cause)


@pytest.mark.parametrize(
    ("members", "failure", "named"),
    [
        (["stock", "payment"], "ExceptionGroup: tasks", ["OSError: payment", "OSError: stock"]),
        (["payment"], "builtins.OSError: payment", []),
    ],
)
def test_failed_code_names_each_group_member_that_is_not_the_failure(members, failure, named):
    error = group(*(caught(OSError(message)) for message in members))
    attributes = {
        "exception.type": "ExceptionGroup",
        "exception.stacktrace": "".join(traceback.format_exception(error)),
    }
    request = build_span("a", status="error", events=[(NOW_NS, "exception", attributes)])

    lines = failed_code({"spans": [request], "logs": [], "failure": failure})

    assert [text for _, text in lines if text.startswith("OSError")] == named


@pytest.mark.parametrize(
    ("error", "member"),
    [
        (group(caught(KeyError("rye"))), ("KeyError", "'rye'")),
        (group(group(group(TimeoutError()))), ("TimeoutError", "")),
        (group(caught(OSError("a: b\nc"), caught(KeyError()))), ("OSError", "a: b")),
        (group(OSError("new"), cause=group(KeyError("old"))), ("OSError", "new")),
        (group(group(KeyError(), OSError())), ("ExceptionGroup", "tasks (2 sub-exceptions)")),
        (group(caught(OSError("new"), group(KeyError("old")))), ("OSError", "new")),
        (caught(OSError("table:\n| a |"), group(KeyError())), None),
        (group(KeyError(), group(OSError())), None),
        (caught(OSError("outer"), group(KeyError())), None),
    ],
)
def test_exception_group_is_named_after_its_only_member(error, member):
    assert sole_group_member("".join(traceback.format_exception(error))) == member


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("gunicorn -k uvicorn.workers.UvicornWorker -b localhost:8000 shop.main:app", {"shop"}),
        ("python -m gunicorn shop.wsgi", {"shop"}),
        ("celery --app=shop.tasks worker", {"shop"}),
        ("python -m shop", {"shop"}),
        ("python -m aiohttp.web shop:create_app", {"shop"}),
        ("python manage.py runserver", set()),
    ],
)
def test_command_names_the_application_package(command, expected, monkeypatch):
    monkeypatch.setattr(applications, "packages", set())
    applications.register_command(command.split())
    assert applications.packages == expected


@pytest.mark.medium
def test_packages_of_the_same_distribution_are_application_code(tmp_path, monkeypatch):
    metadata = tmp_path / "site-packages" / "mysite-1.dist-info"
    metadata.mkdir(parents=True)
    metadata.with_name("mysite").mkdir()
    (metadata / "METADATA").write_text("Name: mysite\nVersion: 1\n")
    (metadata / "top_level.txt").write_text("mysite\nblog\n")
    monkeypatch.syspath_prepend(metadata.parent)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "mysite.settings")

    collapsed = prepare_stack_trace(TRACE.replace("/srv/shop", "/venv/site-packages/blog"))

    assert '  File "/venv/site-packages/blog/main.py", line 12, in order' in collapsed
    assert "(2 frames of uvicorn, starlette)" in collapsed


def test_lines_of_other_languages_keep_their_order() -> None:
    lines = failed_line_first("Error: no money\n    at pay (shop.js:3:7)")
    assert [text for _, text in lines] == ["Error: no money", "at pay (shop.js:3:7)"]
    assert failed_line_first("") == []


def test_failed_code_prefers_the_innermost_failed_span_to_logs() -> None:
    def raised(text: str) -> dict[str, Any]:
        return {"exception.stacktrace": text}

    outer = build_span("a", status="error", events=[(NOW_NS, "exception", raised("outer"))])
    inner = build_span("b", "a", status="error", events=[(NOW_NS, "exception", raised("inner"))])
    handled = build_span("c", "a", events=[(NOW_NS, "exception", raised("handled"))])
    logs = [build_log(attributes=raised("logged"))]

    assert failed_code({"spans": [outer, inner, handled], "logs": logs}) == [("place", "inner")]
    assert failed_code({"spans": [build_span("a", status="error")], "logs": logs}) == [
        ("place", "logged")
    ]
