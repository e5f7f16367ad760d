# SPDX-License-Identifier: Apache-2.0
"""The Flask application of test_request_boundaries.py."""

from __future__ import annotations

import shop_common
from flask import Flask, request, send_file, stream_with_context
from flask.sessions import SecureCookieSessionInterface

import heliograph


class Sessions(SecureCookieSessionInterface):
    """A session store that fails for one path, before any request hook runs."""

    def open_session(self, app, request):
        if request.path == "/session-store-down":
            raise ConnectionError("the session store is down")
        return super().open_session(app, request)


app = Flask("shop")
app.secret_key, app.session_interface = "test", Sessions()


@app.url_value_preprocessor
def find_user(endpoint, values):
    if request.path == "/hook-raises":
        raise LookupError("no such user")


@app.before_request
def authenticate():
    return ("", 401) if request.path == "/hook-responds" else None


@app.teardown_request
def commit(failure):
    if request.path == "/status/200":
        shop_common.emit_span_and_log("teardown")


@app.get("/status/<int:code>")
def status(code):
    shop_common.emit_span_and_log(f"status {code}")
    return "", code


@app.post("/upload")
def upload():
    heliograph.bind(tenant="miller")
    return str(len(request.get_data()))


@app.get("/stream/<name>")
def stream(name):
    heliograph.bind(tenant=name)
    rows = shop_common.rows(name)
    return stream_with_context(rows) if name == "with-context" else rows


@app.get("/file")
def file():
    return send_file(__file__)


shop_common.configure()  # last, so that the instrumentation's hooks follow the application's
