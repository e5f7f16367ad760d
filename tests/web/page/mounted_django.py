# SPDX-License-Identifier: Apache-2.0
"""A Starlette application that mounts a live page alongside Django."""

from __future__ import annotations

import os
from typing import Any

from django.conf import settings
from django.core.asgi import get_asgi_application
from django.http import HttpResponse
from django.urls import path
from opentelemetry.instrumentation.asgi import OpenTelemetryMiddleware
from starlette.applications import Starlette
from starlette.routing import Mount

from heliograph import otel, web


def order(_: Any, number: int) -> HttpResponse:
    """Fail for every seventh order."""
    if number % 7 == 0:
        raise LookupError(f"order {number} has no customer")
    return HttpResponse(b"")


urlpatterns = [path("orders/<int:number>", order)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"])
otel.configure("none", service_name="shop", auto_instrument=True)
page = web.asgi(page=web.Page(directory=os.environ["DATA_DIRECTORY"]))
django = get_asgi_application()
app = Starlette(
    routes=[
        Mount("/telemetry", page),
        # This adds a span around Django's, as Starlette's instrumentation does.
        Mount(
            "/observed", OpenTelemetryMiddleware(django, default_span_details=lambda _: ("GET", {}))
        ),
        Mount("", django),
    ]
)
