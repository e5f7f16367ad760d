# SPDX-License-Identifier: Apache-2.0
"""`heliograph collect -- COMMAND` shows the requests of a service that has no telemetry."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from pathlib import Path
from resource import RUSAGE_CHILDREN, getrusage

import pytest

from heliograph._util.import_errors import install_hint
from tests.support.processes import EXAMPLES, run_process

# A script that serves an application, requests two orders and exits.
SERVICE_TEMPLATE = """
import threading
import urllib.request

{application}

def request_orders(port):
    for number in (1, 2):
        with urllib.request.urlopen(f"http://127.0.0.1:{{port}}/orders/{{number}}") as response:
            response.read()
"""

ASGI = """
import time
import uvicorn

server = uvicorn.Server(uvicorn.Config(app, port=0, log_level="warning"))
thread = threading.Thread(target=server.run)
thread.start()
while not server.started:
    time.sleep(0.01)
request_orders(server.servers[0].sockets[0].getsockname()[1])
server.should_exit = True
thread.join()
"""

WSGI = """
from wsgiref.simple_server import WSGIRequestHandler, make_server

WSGIRequestHandler.log_message = lambda *_: None
with make_server("127.0.0.1", 0, app) as server:
    threading.Thread(target=server.serve_forever).start()
    request_orders(server.server_port)
    server.shutdown()
"""

# The request handling that all applications share.
ORDER = """
import logging
import sqlalchemy

engine = sqlalchemy.create_engine("sqlite://")

def handle_order(number):
    with engine.connect() as connection:
        connection.execute(sqlalchemy.text("select 1"))
    logging.getLogger("shop").warning("order %s", number)
"""

FASTAPI = """
from fastapi import FastAPI

app = FastAPI()

@app.get("/orders/{number}")
def order(number: int):
    handle_order(number)
"""

STARLETTE = """
from starlette.applications import Starlette
from starlette.responses import Response
from starlette.routing import Route

def order(request):
    handle_order(request.path_params["number"])
    return Response()

app = Starlette(routes=[Route("/orders/{number}", order)])
"""

PLAIN = """
async def app(scope, receive, send):
    if scope["type"] == "http":
        handle_order(scope["path"])
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body"})
"""

FLASK = """
from flask import Flask

app = Flask("shop")

@app.get("/orders/<int:number>")
def order(number):
    handle_order(number)
    return ""
"""

DJANGO = """
import sys

import django
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

def order(request, number):
    handle_order(number)
    return HttpResponse()

urlpatterns = [path("orders/<int:number>", order)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
app = get_wsgi_application()
"""

OWN_EXPORT = """
from contextlib import asynccontextmanager

from fastapi import FastAPI
from heliograph import otel

@asynccontextmanager
async def lifespan(app):
    otel.configure("none", service_name="own")
    yield

app = FastAPI(lifespan=lifespan)

@app.get("/orders/{number}")
def order(number: int): ...
"""


def command(directory: Path, application: str, *options: str, server: str = ASGI) -> list[str]:
    """Write a service; return the command that runs it under `collect`."""
    program = SERVICE_TEMPLATE.format(application=ORDER + application) + server
    (directory / "service.py").write_text(program, "utf-8")
    collect = [sys.executable, "-m", "heliograph", "collect", "--json", *options]
    return [*collect, "--", sys.executable, "service.py"]


def run_under_collect(
    directory: Path, application: str, *options: str, server: str = ASGI
) -> tuple[list[dict], str]:
    """Run a service under `collect`; return the printed objects and standard error."""
    result = run_process(*command(directory, application, *options, server=server), cwd=directory)
    return [json.loads(line) for line in result.stdout.splitlines()], result.stderr


each_framework = pytest.mark.parametrize(
    ("application", "server"),
    [(FASTAPI, ASGI), (PLAIN, ASGI), (FLASK, WSGI), (DJANGO, WSGI)],
    ids=["fastapi", "plain", "flask", "django"],
)


@pytest.mark.thorough
@each_framework
def test_the_first_trace_is_shown_within_ten_seconds(
    tmp_path: Path, application: str, server: str
) -> None:
    """CPU time plus the export delay approximates the wait on an idle machine."""
    before = getrusage(RUSAGE_CHILDREN)
    with subprocess.Popen(
        command(tmp_path, application, server=f"{server}\nimport sys\nsys.stdin.read()\n"),
        cwd=tmp_path,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as service:
        received = map(json.loads, service.stdout)
        first = next(item for item in received if item["kind"] == "span")
        export_delay_s = time.time() - first["end"] / 1e9
        service.communicate()  # the service exits when its input closes
    after = getrusage(RUSAGE_CHILDREN)

    cpu_time_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    assert 0 < cpu_time_s + export_delay_s < 10


@pytest.mark.thorough
@each_framework
def test_request_traces_include_sql_statements_and_logs(
    tmp_path: Path, application: str, server: str
) -> None:
    received, stderr = run_under_collect(tmp_path, application, server=server)

    spans = [item for item in received if item["kind"] == "span"]
    requests = [item for item in spans if item["span_kind"] == "server"]
    assert len(requests) == 2, stderr
    for request in requests:
        trace = request["trace_id"]
        assert {item["name"] for item in spans if item["trace_id"] == trace} >= {"select"}
        assert [
            item["body"] for item in received if item["kind"] == "log" and item["trace_id"] == trace
        ]
        assert request["resource"]["service.name"] == tmp_path.name


@pytest.mark.thorough
def test_missing_instrumentation_package_is_named(tmp_path: Path) -> None:
    received, stderr = run_under_collect(tmp_path, STARLETTE)

    assert not [item for item in received if item.get("span_kind") == "server"]
    assert "pip install opentelemetry-instrumentation-starlette opentelemetry-sdk\n" in stderr


@pytest.mark.thorough
def test_environment_without_heliograph_gets_an_install_hint(tmp_path: Path) -> None:
    _, stderr = run_under_collect(
        tmp_path, "import sys\nsys.modules['heliograph'] = None\n" + FASTAPI
    )

    assert f"but no spans have arrived.\n{sys.executable} cannot export: " in stderr
    assert f"\n{install_hint('otel')}\n" in stderr


@pytest.mark.thorough
def test_application_exporter_is_kept_and_reported(tmp_path: Path) -> None:
    received, stderr = run_under_collect(tmp_path, OWN_EXPORT)

    assert not [item for item in received if item["kind"] == "span"]
    assert "but no spans have arrived.\nThe application configures its own exporter" in stderr


@pytest.mark.thorough
def test_unsupported_framework_gets_a_launcher_hint(tmp_path: Path) -> None:
    plain = "def app(environ, start_response):\n    start_response('200 OK', [])\n    return []"

    received, stderr = run_under_collect(tmp_path, plain, server=WSGI)

    assert [item["kind"] for item in received] == ["listening", "summary"]
    assert f"{install_hint('otel')}\npip install opentelemetry-distro " in stderr
    assert f"collect -- opentelemetry-instrument {sys.executable} service.py\n" in stderr


@pytest.mark.thorough
def test_validation_does_not_instrument_the_service(tmp_path: Path) -> None:
    catalog = EXAMPLES / "shop" / "shop.yaml"

    received, _ = run_under_collect(tmp_path, FASTAPI, "--catalog", str(catalog))

    assert received[-1]["result"] == "nothing"


CONCURRENT_CLIENTS = """
clients = [threading.Thread(target=app.test_client().get, args=["/orders/1"]) for _ in range(8)]
for client in clients:
    client.start()
for client in clients:
    client.join()
"""


@pytest.mark.thorough
def test_concurrent_first_requests_are_all_traced(tmp_path):
    received, _ = run_under_collect(tmp_path, FLASK, server=CONCURRENT_CLIENTS)

    names = [item["name"] for item in received if item["kind"] == "span"]
    assert names.count("GET /orders/<int:number>") == 8


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("server", "has_requests"), [("", False), (WSGI, True)], ids=["idle", "used"]
)
def test_missing_django_spans_are_only_reported_after_a_request(tmp_path, server, has_requests):
    own_exporter = "from heliograph import otel\notel.configure('none')\n"

    _, stderr = run_under_collect(tmp_path, own_exporter + DJANGO, server=server)

    assert ("has handled requests" in stderr) is has_requests
    assert ("its own exporter" in stderr) is has_requests
