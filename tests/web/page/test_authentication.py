# SPDX-License-Identifier: Apache-2.0
"""The live page's token, session cookie and `authorize` callback."""

from __future__ import annotations

import sys
import time

import pytest
import trio
from opentelemetry.instrumentation.asgi import OpenTelemetryMiddleware
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from werkzeug.test import Client

from heliograph import web
from heliograph.web._page import live_page
from heliograph.web._routes import WebRequest
from tests.web.asgi_client import call_asgi, http_scope

TOKEN = "0123456789abcdef-token"
BEARER = {"Authorization": f"Bearer {TOKEN}"}


@pytest.fixture
def mount(tmp_path):
    """Create a WSGI page, and return a function that sends it a request."""

    def create(**settings):
        client = Client(web.wsgi(page=web.Page(directory=tmp_path, **settings)), use_cookies=False)

        def request(path="/latest", headers=None, base="http://localhost/ops"):
            return client.get(path, base, headers=headers)

        return request

    return create


def log_in(request, **options):
    return request("/login", {"Heliograph-Token": TOKEN}, **options).headers["Set-Cookie"]


@pytest.mark.security
@pytest.mark.parametrize(
    ("settings", "headers", "expected"),
    [
        ({}, {}, 401),
        ({"token": TOKEN}, {}, 401),
        ({"token": TOKEN}, BEARER, 200),
        ({"authorize": lambda _: True}, {}, 200),
        ({"authorize": lambda _: False}, {}, 403),
        ({"authenticated": True}, {}, 200),
        ({"authenticated": True, "token": TOKEN}, {}, 401),
        ({"authenticated": True, "authorize": lambda _: False}, {}, 403),
        ({"token": TOKEN, "authorize": lambda _: True}, {}, 401),
        ({"token": TOKEN, "authorize": lambda _: False}, BEARER, 403),
        ({"token": TOKEN, "authorize": lambda _: True}, BEARER, 200),
    ],
)
def test_every_route_has_the_status_of_each_setting(mount, settings, headers, expected):
    request = mount(**settings)
    for path in ("/", "/latest", "/search", "/catalogs.json", "/app.js", "/metrics"):
        assert request(path, headers).status_code == expected


@pytest.mark.security
def test_only_the_login_files_are_public(tmp_path):
    routes = live_page.live_page(web.Page(directory=tmp_path))
    public = {name for name, route in routes.items() if route(WebRequest("GET", "/")).status != 401}
    assert public == {"login.css", "login.js", "login.svg"}


def test_login_form_explains_the_token(mount):
    text = mount()("/").text
    assert "terminal" in text
    assert "HELIOGRAPH_PAGE_TOKEN" in text


@pytest.mark.security
@pytest.mark.parametrize("wrong", ["", TOKEN[:-1], f"{TOKEN}x", "ä" * 20])
def test_wrong_token_is_rejected(mount, wrong):
    request = mount(token=TOKEN)
    assert request(headers={"Authorization": f"Bearer {wrong}"}).status_code == 401
    response = request("/login", {"Heliograph-Token": wrong})
    assert (response.status_code, response.headers.get("Set-Cookie")) == (401, None)


def test_token_in_the_query_is_not_accepted(mount):
    assert mount(token=TOKEN)(f"/login?token={TOKEN}").status_code == 401


@pytest.mark.security
@pytest.mark.medium
def test_environment_variable_is_the_default_token(mount, monkeypatch):
    monkeypatch.setenv("HELIOGRAPH_PAGE_TOKEN", f"{TOKEN}\n")
    assert mount()().status_code == 401
    assert mount()(headers=BEARER).status_code == 200
    assert mount(token=TOKEN[::-1])(headers=BEARER).status_code == 401


@pytest.mark.parametrize("token", ["", "hunter2", " " * 20, "hunter2 with some spaces", "ä" * 20])
def test_invalid_token_fails_at_startup(token, monkeypatch):
    with pytest.raises(ValueError, match="Page: token must be at least 16") as caught:
        web.Page(token=token)
    assert "hunter2" not in str(caught.value)
    monkeypatch.setenv("HELIOGRAPH_PAGE_TOKEN", token)
    with pytest.raises(ValueError, match="HELIOGRAPH_PAGE_TOKEN must be at least 16"):
        web.asgi(page=True)


def test_wrong_types_fail_at_startup():
    async def authorize(_):
        return True

    with pytest.raises(TypeError, match="token must be a string"):
        web.Page(token=TOKEN.encode())
    with pytest.raises(TypeError, match="authorize must be a function"):
        web.Page(authorize=True)
    with pytest.raises(TypeError, match="must be a regular function"):
        web.wsgi(page=web.Page(authorize=authorize))


@pytest.mark.parametrize("value", ["false", "0", ["admin"]])
def test_boolean_settings_reject_other_truthy_values(value):
    with pytest.raises(TypeError, match="authenticated must be True or False"):
        web.Page(authenticated=value)
    for create_application in (web.asgi, web.wsgi):
        with pytest.raises(TypeError, match="page must be True"):
            create_application(page=value)


@pytest.mark.parametrize(
    ("slow", "error"), [("0.3", TypeError), (None, TypeError), (float("inf"), ValueError)]
)
def test_invalid_slow_threshold_fails_at_startup(slow, error):
    with pytest.raises(error, match="slow must be"):
        web.Page(slow=slow)


def test_repr_omits_the_token():
    assert TOKEN not in repr(web.Page(token=TOKEN))


def test_cookie_is_protected_and_omits_the_token(mount):
    request = mount(token=TOKEN)
    assert log_in(request).endswith("; HttpOnly; SameSite=Lax")
    assert log_in(request, base="https://localhost/ops").endswith("; Secure")
    assert TOKEN not in log_in(request)


@pytest.mark.security
@pytest.mark.medium
def test_cookie_is_bound_to_token_path_service_and_time(mount, monkeypatch):
    request = mount(token=TOKEN)
    cookie = log_in(request).partition(";")[0]
    headers = {"Cookie": f'broken="; {cookie}; other=1'}

    assert mount(token=TOKEN)(headers=headers).status_code == 200  # as in another worker
    assert request(headers={"Cookie": cookie.replace("=", "=9")}).status_code == 401
    assert request(headers={"Cookie": cookie.partition("=")[0] + "=ä"}).status_code == 401
    assert request(headers=headers, base="http://localhost/other").status_code == 401
    assert mount(token=TOKEN[::-1])(headers=headers).status_code == 401
    monkeypatch.setattr(live_page, "_service_name", lambda: "another service")
    assert mount(token=TOKEN)(headers=headers).status_code == 401
    later = time.time() + 8 * 86_400
    monkeypatch.setattr(time, "time", lambda: later)
    assert request(headers=headers).status_code == 401


@pytest.mark.medium
def test_http2_cookie_fields_are_joined(mount, tmp_path):
    cookie = log_in(mount(token=TOKEN)).partition(";")[0]
    headers = [(b"cookie", cookie.encode()), (b"cookie", b"other=1")]
    app = web.asgi(page=web.Page(directory=tmp_path, token=TOKEN))
    assert call_asgi(app, http_scope("/ops/latest", "/ops", headers=headers))[0] == 200


def test_header_capture_does_not_export_the_token(tmp_path):
    provider, exporter = TracerProvider(shutdown_on_exit=False), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    app = OpenTelemetryMiddleware(
        web.asgi(page=web.Page(directory=tmp_path, token=TOKEN)),
        tracer_provider=provider,
        http_capture_headers_server_request=[".*"],
    )
    headers = [
        (b"authorization", f"Bearer {TOKEN}".encode()),
        (b"heliograph-token", TOKEN.encode()),
    ]

    assert call_asgi(app, http_scope("/login", headers=headers))[0] == 200
    exported = "".join(span.to_json() for span in exporter.get_finished_spans())
    assert "http.request.header.authorization" in exported
    assert TOKEN not in exported


@pytest.mark.security
@pytest.mark.parametrize("result", [True, False, None, 1, "admin", LookupError("no session")])
def test_authorize_must_return_true(mount, tmp_path, caplog, result):
    def authorize(_):
        if isinstance(result, Exception):
            raise result
        return result

    async def authorize_async(request):
        return authorize(request)

    statuses = {mount(authorize=authorize)().status_code}
    for callback in (authorize, authorize_async):
        app = web.asgi(page=web.Page(directory=tmp_path, authorize=callback))
        statuses.add(call_asgi(app, http_scope("/latest"))[0])
    assert statuses == {200 if result is True else 403}
    assert ("no session" in caplog.text) == isinstance(result, Exception)


@pytest.mark.medium
def test_failed_check_is_not_reported_as_a_missing_login(mount, tmp_path):
    def authorize(_):
        raise ConnectionError("db.internal is down")

    app = web.asgi(page=web.Page(directory=tmp_path, authorize=authorize))
    for body in (mount(authorize=authorize)().data, call_asgi(app, http_scope("/latest"))[-1]):
        assert body.startswith(b"The access check failed")
        assert b"db.internal" not in body
    assert b"Log in" in mount(authorize=lambda _: False)().data


@pytest.mark.security
@pytest.mark.parametrize(("is_allowed", "expected"), [(True, 200), (False, 403)])
def test_authorize_covers_metrics_under_asgi(tmp_path, is_allowed, expected):
    app = web.asgi(page=web.Page(directory=tmp_path, authorize=lambda _: is_allowed))
    assert call_asgi(app, http_scope("/metrics"))[0] == expected


@pytest.mark.parametrize(
    "settings", [{}, {"token": TOKEN}, {"authorize": bool}, {"authenticated": True}]
)
def test_token_is_only_generated_without_other_settings(mount, caplog, monkeypatch, settings):
    monkeypatch.setattr(sys, "__stderr__", None)  # pytest may run in a terminal
    mount(**settings)()
    assert caplog.text.count("its token is in") == (0 if settings else 1)


@pytest.mark.medium
def test_authorize_runs_on_trio(tmp_path):
    messages = []

    async def send(message):
        messages.append(message)

    app = web.asgi(page=web.Page(directory=tmp_path, authorize=lambda _: True))
    trio.run(app, http_scope("/latest"), trio.sleep_forever, send)

    assert messages[0]["status"] == 200
