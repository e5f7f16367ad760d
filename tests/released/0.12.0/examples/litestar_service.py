# SPDX-License-Identifier: Apache-2.0
"""A Litestar service whose request spans have their route and exception.

    uvicorn litestar_service:app

Request /orders/1 and /orders/7, and then open /telemetry/ with the token that the service prints.
This example needs the `otel` extra, litestar, uvicorn and opentelemetry-instrumentation-asgi.
"""

from litestar import Litestar, Request, asgi, get
from litestar.exceptions import HTTPException
from litestar.plugins.opentelemetry import OpenTelemetryConfig, OpenTelemetryPlugin
from litestar.types import Scope
from opentelemetry import trace

from heliograph import otel, web

otel.configure("none", service_name="shop", auto_instrument=True)


async def name_span(request: Request) -> None:
    """Name the request's span after its route, which the plugin runs too early to know."""
    route = request.scope["path_template"]
    span = trace.get_current_span()
    span.update_name(f"{request.method} {route}")
    span.set_attribute("http.route", route)


async def record_exception(error: Exception, scope: Scope) -> None:
    """Record a server error, which Litestar handles before the plugin sees it."""
    if not isinstance(error, HTTPException) or error.status_code >= 500:
        trace.get_current_span().record_exception(error)


def span_details(scope: Scope) -> tuple[str, dict[str, str]]:
    """Return the initial name and attributes of a request's span."""
    # By default, the plugin reports each path as a route, which creates a series per URL.
    return scope.get("method", "websocket"), {}


@get("/orders/{number:int}")
async def order(number: int) -> dict[str, int]:
    """Return an order, or fail for every seventh one."""
    if number % 7 == 0:
        raise LookupError(f"order {number} has no customer")
    return {"order": number}


page = asgi("/telemetry", is_mount=True, copy_scope=True)(web.asgi(page=True))
app = Litestar(
    [order, page],
    plugins=[OpenTelemetryPlugin(OpenTelemetryConfig(scope_span_details_extractor=span_details))],
    before_request=name_span,
    after_exception=[record_exception],
)
