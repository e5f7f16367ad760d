# SPDX-License-Identifier: Apache-2.0
"""Prints, as JSON, which tenant each step of a request or task sees in each framework.

Every framework serves the tenant "acme", a request without a tenant, a request that fails inside a
block that it leaves open, and another request without a tenant.
"""

import asyncio
import json
import logging
import sys
from collections import defaultdict
from contextlib import closing, suppress

import heliograph
from heliograph import otel

otel.configure("none", auto_instrument=True, signals=sys.argv[1:] or None, exit_timeout=0)

import celery  # noqa: E402 - the frameworks must be patched when they are imported
import django  # noqa: E402 - as above
import flask  # noqa: E402 - as above
from django.conf import settings  # noqa: E402 - as above
from django.core.asgi import get_asgi_application  # noqa: E402 - as above
from django.core.signals import request_finished  # noqa: E402 - as above
from django.core.wsgi import get_wsgi_application  # noqa: E402 - as above
from django.http import HttpResponseNotFound, StreamingHttpResponse  # noqa: E402 - as above
from django.test import AsyncClient  # noqa: E402 - as above
from django.urls import path  # noqa: E402 - as above
from fastapi import BackgroundTasks, Depends, FastAPI  # noqa: E402 - as above
from opentelemetry.instrumentation.asgi import OpenTelemetryMiddleware  # noqa: E402 - as above
from starlette.applications import Starlette  # noqa: E402 - as above
from starlette.background import BackgroundTask  # noqa: E402 - as above
from starlette.responses import Response  # noqa: E402 - as above
from starlette.routing import Route  # noqa: E402 - as above
from werkzeug.test import Client  # noqa: E402 - as above

TENANTS = ("acme", "", "failing", "")
seen = defaultdict(list)


def identify(tenant: str = ""):
    if tenant == "failing":
        heliograph.bind(tenant=tenant).__enter__()
        raise LookupError(tenant)
    if tenant:
        heliograph.bind(tenant=tenant)


def note(step):
    seen[step].append(heliograph.bound().get("tenant"))


def chunks(step):
    note(step)
    yield b"done"


async def open_block(tenant: str = ""):
    if tenant == "failing":
        identify(tenant)
    with heliograph.bind(tenant=tenant or None):
        yield


fastapi_app = FastAPI()


@fastapi_app.get("/bare", dependencies=[Depends(identify)])
async def bare(tasks: BackgroundTasks):
    note("fastapi")
    tasks.add_task(note, "fastapi background")


@fastapi_app.get("/mounted", dependencies=[Depends(identify)])
def mounted(tasks: BackgroundTasks):
    tasks.add_task(note, "fastapi mounted background")


@fastapi_app.get("/block", dependencies=[Depends(open_block)])
def block(tasks: BackgroundTasks):
    tasks.add_task(note, "fastapi block background")


mounting_app = FastAPI()
mounting_app.mount("/v1", fastapi_app)


@mounting_app.middleware("http")
async def run_in_another_task(request, call_next):
    return await call_next(request)


failing_app = FastAPI()


@failing_app.middleware("http")
async def log_access(request, call_next):
    try:
        return await call_next(request)
    finally:
        note(f"fastapi middleware {request.url.path}")


@failing_app.exception_handler(Exception)
async def handle_error(request, error):
    note("fastapi 500")
    return Response(status_code=500)


@failing_app.get("/{outcome}")
async def fail_or_respond(outcome: str, tenant: str):
    earlier = asyncio.create_task(note_in_task("earlier task"))
    if tenant == "acme":
        identify(tenant)
    await earlier
    if outcome == "error":
        raise LookupError(tenant)


async def note_in_task(step):
    note(step)


async def starlette_view(request):
    identify(request.query_params["tenant"])
    return Response(background=BackgroundTask(note, "starlette background"))


async def plain_app(scope, receive, send):
    identify(scope["query_string"].decode().partition("=")[2])
    await Response(background=BackgroundTask(note, "asgi background"))(scope, receive, send)


flask_app = flask.Flask("shop")
flask_app.before_request(lambda: identify(flask.request.args["tenant"]))


@flask_app.get("/")
def flask_view():
    note("flask")
    return chunks("flask body")


late_app = flask.Flask("late")
late_app.teardown_appcontext(lambda _: note("flask teardown"))


@late_app.get("/")
def late_view():
    if flask.request.args["tenant"] == "acme":
        identify("acme")
    response = flask.Response()
    response.call_on_close(lambda: note("flask close"))
    return response


def missing_view(request):
    if request.GET["tenant"] == "acme":
        identify("acme")
    return HttpResponseNotFound()


def django_view(request, server):
    identify(request.GET["tenant"])
    note(f"django {server}")
    return StreamingHttpResponse(chunks(f"django {server} body"))


urlpatterns = [path("missing", missing_view), path("<server>", django_view)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
django.setup()


@celery.Celery().task
def task(tenant):
    note("celery")


celery.signals.task_prerun.connect(lambda args, **_: identify(*args), weak=False)


async def request_asgi(application, url_path):
    async def receive():
        return await messages.get()

    async def send(message):
        pass

    for tenant in TENANTS:
        messages = asyncio.Queue()
        messages.put_nowait({"type": "http.request"})
        scope = {"type": "http", "http_version": "1.1", "method": "GET", "scheme": "http"}
        scope |= {"path": url_path, "query_string": f"tenant={tenant}".encode()}
        with suppress(LookupError):
            await application(scope | {"headers": [], "server": ("shop", 80)}, receive, send)
        note("afterward")


async def request_django_client():
    client = AsyncClient(raise_request_exception=False)
    for tenant in TENANTS:
        await client.get(f"/client?tenant={tenant}")
        note("afterward")


def request_wsgi(application, url_path):
    for tenant in TENANTS:
        with closing(Client(application).get(f"{url_path}?tenant={tenant}")) as response:
            note("afterward")
            response.get_data()
        note("afterward")


asyncio.run(request_asgi(fastapi_app, "/bare"))
asyncio.run(request_asgi(mounting_app, "/v1/block"))
asyncio.run(request_asgi(mounting_app, "/v1/mounted"))
asyncio.run(request_django_client())
asyncio.run(request_asgi(Starlette(routes=[Route("/", starlette_view)]), "/"))
asyncio.run(request_asgi(OpenTelemetryMiddleware(plain_app), "/"))
asyncio.run(request_asgi(get_asgi_application(), "/asgi"))
request_wsgi(get_wsgi_application(), "/wsgi")
request_wsgi(flask_app, "/")
asyncio.run(request_asgi(failing_app, "/ok"))
asyncio.run(request_asgi(failing_app, "/error"))
request_wsgi(late_app, "/")
logging.getLogger("django.request").addFilter(lambda _: note("django 404 log"))
request_finished.connect(lambda **_: note("django finished"), weak=False)
request_wsgi(get_wsgi_application(), "/missing")
asyncio.run(request_asgi(get_asgi_application(), "/missing"))
for name in "acme", "", "":
    with flask_app.test_request_context(f"/?tenant={name}"):
        flask_app.preprocess_request()
        note("flask test context")
    note("afterward")
    task.apply([name])
    note("afterward")
sys.stdout.write(json.dumps(seen))
