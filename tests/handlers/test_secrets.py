# SPDX-License-Identifier: Apache-2.0
"""The built-in handlers redact secrets and quoted sensitive values, as the export does."""

import io
import logging
from collections import OrderedDict, deque
from contextlib import closing, suppress
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple
from urllib.parse import urlsplit

import pytest

import heliograph
from heliograph import Error
from heliograph.catalog import load_text
from heliograph.catalog._redaction.bound_rules import RuleCache
from heliograph.handlers import Console, JsonLines, LogLine, add_context

pytestmark = [
    pytest.mark.security,
    pytest.mark.telemetry_lenient(reason="emits the events of its own catalog"),
]

SECRET = "quince4471"
EMAIL = "ida@mill.example"
URL = f"postgresql://mill:{SECRET}@db/control"
MILL = """
catalog: mill
version: 1.0.0
brief: A mill
fields:
  email: {type: string, brief: Customer's address, sensitivity: sensitive}
  session_id: {type: string, brief: Grinding session}
  details: {type: any, brief: Details of the order}
spans:
  mill.order: {brief: An order, metadata: ["email?", "details?", "session_id?"]}
"""


class Key(StrEnum):
    PASSWORD = "password"


@dataclass
class Customer:
    email: str
    town: str


class Login(NamedTuple):
    user: str
    password: str


class Contact(NamedTuple):
    town: str
    email: str


@pytest.fixture(params=["Console", "JsonLines", "LogLine"])
def read_output(request, telemetry, tmp_path):
    """Attach a handler, and return a function that returns what it has written."""
    catalog = load_text(MILL)
    path = tmp_path / "output"
    stream = io.StringIO()
    logger = logging.Logger("events")  # noqa: LOG001 - it must not reach other handlers
    logger.addHandler(logging.StreamHandler(stream))
    if request.param == "JsonLines":
        handler = JsonLines(path, catalog=catalog)
    elif request.param == "Console":
        handler = Console(stream, catalog=catalog)
    else:
        handler = LogLine(logger, level="error", catalog=catalog, traceback=True)
    events = ["mail.sent", "mill.order.stop", "mill.order.exception"]
    telemetry.attach_many("output", events, handler)
    if request.param == "JsonLines":
        with closing(handler):
            yield path.read_text
    else:
        yield stream.getvalue


@pytest.mark.parametrize(
    "fields",
    [
        {"password": SECRET, "user": "control"},
        {"database": URL},
        {"note": "control" + " " * 85 + URL},
        {"note": "control" + " " * 2013 + URL},
        {"options": {"user": "control", "nested": {"api_key": SECRET}}},
        {"headers": [(b"cookie", SECRET.encode()), ("host", "control")]},
        {"result": Error(ConnectionError(URL))},
        {"error": FileNotFoundError(2, "No such file", URL)},
        {"customer": Customer(EMAIL, "control")},
        {"body": f"pwd={SECRET}".encode(), "user": "control"},
        {Key.PASSWORD: SECRET, "user": "control"},
        {"login": Login("control", SECRET)},
        {"contacts": [Contact("control", EMAIL)]},
        {"database": urlsplit(URL)},
        {"databases": [urlsplit(URL)]},
        {"body": f'{{"note": "pwd={SECRET}", "note": "control"}}'},
    ],
    ids=range(16),
)
@pytest.mark.parametrize("is_bound", [False, True])
def test_undeclared_values_are_redacted(fields, is_bound, telemetry, read_output):
    with heliograph.bind(fields if is_bound else {}):
        telemetry.execute("mail.sent", {"otp": 447100}, {} if is_bound else fields)

    output = read_output()
    assert "control" in output
    for private in SECRET[:6], SECRET.encode().hex(), EMAIL, "447100":
        assert private not in output


@pytest.mark.parametrize(
    "error",
    [
        KeyError(f"control {EMAIL}"),
        FileNotFoundError(2, "control", EMAIL),
        ValueError("control" + " " * 105 + EMAIL),
        ExceptionGroup("control", [KeyError(EMAIL)]),
        ConnectionError(URL),
    ],
    ids=range(5),
)
def test_exception_quotes_no_sensitive_value_or_secret(error, telemetry, read_output):
    with suppress(Exception), telemetry.span("mill.order", {"email": EMAIL}):
        raise error

    output = read_output()
    assert "control" in output
    assert EMAIL[:5] not in output
    assert SECRET not in output


def test_failed_result_quotes_no_sensitive_value(telemetry, read_output):
    with telemetry.span("mill.order", {"email": EMAIL}) as order:
        order.metadata["details"] = Error(KeyError(f"control {EMAIL}"))

    assert "control ***" in read_output()


def test_declared_container_is_redacted_like_an_undeclared_one(telemetry, read_output):
    details = [URL, Customer(EMAIL, "Leeds"), {"Cookie": f"sid={SECRET}"}]
    with telemetry.span("mill.order", {"session_id": "morning-3", "details": details}):
        pass

    output = read_output()
    for text in "morning-3", "//***@db/control", "email=***", "Leeds":
        assert text in output
    assert SECRET not in output


def test_declared_list_keeps_its_permissions(telemetry, read_output):
    details = ("openid", "secrets:read", f"token:{SECRET}", "--password", "rye:bread")
    with telemetry.span("mill.order", {"details": details}):
        pass

    output = read_output()
    assert "secrets:read" in output
    assert SECRET not in output
    assert "bread" not in output


def test_declared_bound_list_keeps_its_permissions():
    catalog = load_text(
        "{catalog: mill, version: 1.0.0, brief: A mill, fields: "
        "{scopes: {type: 'string[]', brief: Permissions, context: local}}}"
    )
    scopes = ["openid", "secrets:read"]

    masked = RuleCache([catalog]).current().masked({"scopes": scopes, "other": scopes})

    assert masked == {"scopes": scopes, "other": ["openid", "secrets:***"]}


def test_object_in_a_declared_field_is_redacted(telemetry, read_output):
    with telemetry.span("mill.order", {"session_id": Customer("", f"control pwd={SECRET}")}):
        pass

    assert "control pwd=***" in read_output()


def test_redaction_works_once_the_installation_is_unreadable(monkeypatch, telemetry, read_output):
    def deny(path):
        raise PermissionError(path)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "exists", deny)  # as after a daemon has dropped its privileges
        telemetry.execute("mail.sent", {}, {"user": "control", "password": SECRET})

    assert "control" in read_output()


def test_switch_keeps_sensitive_values_masked(monkeypatch, telemetry, read_output):
    monkeypatch.setenv("HELIOGRAPH_REDACT_SECRETS", "false")

    telemetry.execute("mail.sent", {}, {"token_name": "oat", "to": Customer(EMAIL, "Leeds")})

    assert "oat" in read_output()
    assert "email=***" in read_output()


def test_log_line_keeps_a_harmless_exception_and_redacts_another_traceback(caplog):
    handler = LogLine(traceback=True)
    harmless = KeyError("oat")

    for error in harmless, ConnectionError(URL):
        handler("mill.order.exception", {}, {"reason": error})

    first, second = caplog.records
    assert first.exc_info[1] is harmless
    assert second.exc_info is None
    assert second.getMessage().endswith("\nConnectionError: postgresql://***@db/control")


def test_bound_secrets_are_masked_in_the_applications_log_lines():
    customer = Customer(EMAIL, "Leeds")
    others = {"body": URL.encode(), "options": OrderedDict(pwd=SECRET)}
    with heliograph.bind(api_key=SECRET, hosts=[URL], ports=[5432], customer=customer, **others):
        fields = add_context(None, "info", {})

    assert fields == {
        "api_key": "***",
        "hosts": ["postgresql://***@db/control"],
        "ports": [5432],
        "body": "postgresql://***@db/control",
        "options": {"pwd": "***"},
        "customer": customer,
    }


@pytest.mark.parametrize(
    "value",
    [
        Login("control", SECRET),
        urlsplit(URL),
        frozendict(user="control", password=SECRET),
        MappingProxyType({"user": "control", "password": SECRET}),
        frozenset({URL}),
        deque([URL]),
        ["control"] * 100 + [{"password": SECRET}],
        {"control": [[[[[[[{"password": SECRET}]]]]]]]},
    ],
    ids=range(8),
)
def test_bound_container_shows_no_secret_in_a_log_line(value):
    with heliograph.bind(settings=value):
        line = repr(add_context(None, "info", {}))

    assert "control" in line
    assert SECRET not in line


def test_secret_that_is_added_to_a_bound_container_is_masked_in_later_log_lines():
    settings = {"user": "control"}
    with heliograph.bind(settings=settings):
        add_context(None, "info", {})
        settings["password"] = SECRET

        assert add_context(None, "info", {})["settings"] == {"user": "control", "password": "***"}


def test_bound_container_whose_repr_raises_does_not_fail_the_log_line():
    class Unprintable:
        def __repr__(self):
            raise RuntimeError

    with heliograph.bind(items=[Unprintable()]):
        assert add_context(None, "info", {})["items"] == ["<Unprintable>"]


class Permission(StrEnum):
    READ = "secrets:read"


def test_declared_enum_keeps_its_value(telemetry, read_output):
    with telemetry.span("mill.order", {"session_id": Permission.READ}):
        pass

    assert "secrets:read" in read_output()


def test_declared_bound_enum_keeps_its_value():
    catalog = load_text(
        "{catalog: mill, version: 1.0.0, brief: A mill, fields: "
        "{scope: {type: string, brief: Permission, context: local}}}"
    )

    masked = RuleCache([catalog]).current().masked({"scope": Permission.READ})

    assert masked["scope"] is Permission.READ
