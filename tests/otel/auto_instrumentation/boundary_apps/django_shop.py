# SPDX-License-Identifier: Apache-2.0
"""The Django application of test_request_boundaries.py."""

from __future__ import annotations

import asyncio
import gc
import sys

import shop_common
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.management import execute_from_command_line
from django.core.wsgi import get_wsgi_application
from django.http import FileResponse, HttpResponse, StreamingHttpResponse
from django.urls import path

import heliograph

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    SECRET_KEY="test",
    MIDDLEWARE=[f"{__name__}.hook"],
)
shop_common.configure()
gc.disable()  # a span must not wait for the garbage collector to end it


def hook(get_response):
    """Create middleware that raises or responds before the view, depending on the path."""

    def respond(request):
        if request.path == "/hook-raises":
            raise LookupError("no such user")
        return (
            HttpResponse(status=401) if request.path == "/hook-responds" else get_response(request)
        )

    return respond


def status(request, code):
    shop_common.emit_span_and_log(f"status {code}")
    return HttpResponse(status=code)


def upload(request):
    heliograph.bind(tenant="miller")
    return HttpResponse(str(len(request.body)))


def stream(request, name):
    heliograph.bind(tenant=name)

    async def paced():
        async for row in shop_common.async_rows(name):
            yield row
            await asyncio.sleep(0)

    is_async = hasattr(request, "scope") and name != "synchronous"
    return StreamingHttpResponse(paced() if is_async else shop_common.rows(name))


async def wait_forever(request):
    shop_common.emit_span_and_log("waiting")
    await asyncio.Event().wait()


urlpatterns = [
    path("status/<int:code>", status),
    path("upload", upload),
    path("stream/<name>", stream),
    path("file", lambda request: FileResponse(open(__file__, "rb"))),  # noqa: PTH123, SIM115 - Django closes it
    path("wait", wait_forever),
    path("abort", lambda request: sys.exit(1)),
]
wsgi, asgi = get_wsgi_application, get_asgi_application

if __name__ == "__main__":
    execute_from_command_line(sys.argv)
