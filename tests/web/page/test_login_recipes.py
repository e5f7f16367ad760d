# SPDX-License-Identifier: Apache-2.0
"""The guide's `authorize` recipes, each added to a small application with a real login."""

from __future__ import annotations

import json
import urllib.request

import pytest

from tests.support.http_client import http_request
from tests.support.processes import REPOSITORY
from tests.support.waiting import wait_until
from tests.web.page.page_server import PageServer

GUIDE = REPOSITORY / "docs" / "applications" / "live-page.md"
CONFIGURE = """
from heliograph import otel
otel.configure("none", service_name="shop", auto_instrument=True)
"""
FASTAPI = f"""{CONFIGURE}
from fastapi import FastAPI, Request
from starlette.middleware.sessions import SessionMiddleware

app = application = FastAPI()
app.add_middleware(SessionMiddleware, secret_key="test")

@app.get("/login/{{role}}")
def log_in(role: str, request: Request):
    request.session["role"] = role
"""
FLASK = f"""{CONFIGURE}
from flask import Flask, session

app = application = Flask(__name__)
app.secret_key = "test"

@app.get("/login/<role>")
def log_in(role):
    session["role"] = role
    return ""
"""
DJANGO = f"""
import django
from django.conf import settings
from django.contrib import auth
from django.core.management import call_command
from django.db import connections
from django.http import HttpResponse
from django.urls import path

settings.configure(
    ROOT_URLCONF=__name__,
    SECRET_KEY="test",
    ALLOWED_HOSTS=["127.0.0.1"],
    INSTALLED_APPS=[f"django.contrib.{{each}}" for each in ("auth", "contenttypes", "sessions")],
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    DATABASES={{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}}}},
)
django.setup()
call_command("migrate", verbosity=0)
connections.close_all()
{CONFIGURE}
def log_in(request, role):
    auth.login(request, auth.get_user_model().objects.create_user(role, is_staff=role == "admin"))
    return HttpResponse()

urlpatterns = [path("login/<role>", log_in)]
"""
UVICORN = ("uvicorn shop:application --workers 2 --port 0", "startup complete")
GUNICORN = ("gunicorn shop:application -b 127.0.0.1:0 -w 2 --preload", "Booting worker")
APPLICATIONS = {
    "FastAPI": (FASTAPI, *UVICORN),
    "Flask": (FLASK, *GUNICORN),
    "Django": (DJANGO, *GUNICORN),
}


@pytest.mark.slow
@pytest.mark.parametrize("framework", APPLICATIONS)
def test_recipe_admits_only_administrators(framework, tmp_path):
    application, command, ready = APPLICATIONS[framework]
    recipe = GUIDE.read_text("utf-8").split(f"```python\n# {framework}\n")[1].partition("```")[0]
    (tmp_path / "shop.py").write_text(application + recipe, "utf-8")
    browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())

    with PageServer(
        tmp_path,
        command.split(),
        ready,
        "/telemetry/",
        cwd=tmp_path,
        HELIOGRAPH_MULTIPROCESS_DIR=str(tmp_path / "data"),
    ) as service:

        def get(path):
            return http_request(service.base_url + path, opener=browser)

        def trace_names():
            items = json.loads(get("/telemetry/latest").body)["items"]
            return [each["name"] for topic, _, each in items if topic == "trace"]

        assert get("/telemetry/latest").status == 403
        assert get("/login/customer").status == 200
        assert get("/telemetry/latest").status == 403
        assert get("/login/admin").status == 200
        assert get("/telemetry/").status == 200

        wait_until(lambda: sum("login" in name for name in trace_names()) >= 2)
        assert len(trace_names()) == 2  # the callback's own queries are not recorded

    assert "Traceback" not in (tmp_path / "server.log").read_text()
