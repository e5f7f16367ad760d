# SPDX-License-Identifier: Apache-2.0
"""Route names for mounted applications: name a request after the route that handled it.

When one framework is mounted inside another, the outer one names the request's span. All requests
to the inner application would otherwise share one route, such as "GET /shop".
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Any, Final

from heliograph.web._history.regex_routes import as_template

# Inner spans whose parent has not ended yet.
_MAX_PENDING_ROUTES: Final = 1000


class MountedRoutes:
    """Remembers an inner span's route until its parent arrives, possibly in a later batch."""

    def __init__(self) -> None:
        self._inner: OrderedDict[str, str] = OrderedDict()

    def named(self, span: dict[str, Any]) -> dict[str, Any]:
        """Return the span, named after its full route. Pass spans in the order they ended."""
        recorded_route = str(span["attributes"].get("http.route", ""))
        route = as_template(recorded_route)
        inner = self._inner.pop(span["id"], "")
        if inner and not route.endswith(inner):
            mount = route.removesuffix("{path}").rstrip("/")
            route = inner if inner.startswith(f"{mount}/") else f"{mount}/{inner.lstrip('/')}"
        method = span["name"].partition(" ")[0]
        if route != recorded_route and span["kind"] == "server" and method.isupper():
            span = {**span, "name": f"{method} {route}"[:120]}
        if route and span["kind"] == "internal" and span["parent"] is not None:
            self._inner[span["parent"]] = route
            if len(self._inner) > _MAX_PENDING_ROUTES:
                self._inner.popitem(last=False)
        return span
