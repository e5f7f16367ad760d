# SPDX-License-Identifier: Apache-2.0
"""A Django request has its route, and so its path is redacted, even if no view is reached."""

from __future__ import annotations

import pytest

from tests.support.exporting import run_script

SHOP = """
from contextlib import suppress
from django.conf import settings
from heliograph import otel

def load_tenant(get_response):
    def middleware(request):
        if "outage" in request.GET:
            raise ConnectionError("the database is down")
        if "timeout" in request.GET:
            raise SystemExit(1)
        return get_response(request)
    return middleware

settings.configure(
    ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="test", SECURE_SSL_REDIRECT=True,
    MIDDLEWARE=["django.middleware.security.SecurityMiddleware", "__main__.load_tenant"],
)
otel.configure(auto_instrument=True)

from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path
from werkzeug.test import Client

urlpatterns = [path("calendar/<token>/", lambda request, token: HttpResponse())]
client = Client(get_wsgi_application())
for scheme, query in ("https", ""), ("http", ""), ("https", "outage"), ("https", "timeout"):
    with suppress(SystemExit):
        client.get(f"/calendar/sesame/?{query}", base_url=f"{scheme}://shop.test/mounted")
absolute = dict.fromkeys(["RAW_URI", "REQUEST_URI"], "https://shop.test/missing")
client.get("/missing", base_url="https://shop.test", environ_overrides=absolute)
"""
ROUTE = "calendar/<token>/"


@pytest.mark.thorough
def test_route_is_recorded_if_middleware_responds_or_fails(collector):
    run_script(SHOP, export_to=collector, OTEL_SEMCONV_STABILITY_OPT_IN="http/dup")

    assert [span.attributes.get("http.route") for span in collector.spans] == [ROUTE] * 4 + [None]
    assert "sesame" not in str([span.attributes for span in collector.spans])
    metrics = {metric.name: metric for metric in collector.metrics}
    for name, status, route in (
        ("http.server.request.duration", "http.response.status_code", "http.route"),
        ("http.server.duration", "http.status_code", "http.target"),
    ):
        tags = [point.attributes for point in metrics[name].points]
        routes = {(tag[status], tag.get(route)) for tag in tags}
        assert routes == {(200, ROUTE), (301, ROUTE), (500, ROUTE), (404, None)}
