# SPDX-License-Identifier: Apache-2.0
"""Name a request by the route of the application that has answered it.

If one framework is mounted in another, the outer one names the request's span. All requests for
the inner one would then be one route, such as "GET /shop".
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Any, Final

# Our choice: requests whose inner span has ended, and whose own span has not come yet.
_WAITING: Final = 1000


class MountedRoutes:
    """Remembers the route of an inner span until its parent comes, maybe with a later batch."""

    def __init__(self) -> None:
        self._inner: OrderedDict[str, str] = OrderedDict()

    def named(self, span: dict[str, Any]) -> dict[str, Any]:
        """Return a span with its whole route. Spans must come in the order of their ends."""
        route = str(span["attributes"].get("http.route", ""))
        inner = self._inner.pop(span["id"], "")
        if inner and not route.endswith(inner):
            mount = route.removesuffix("{path}").rstrip("/")
            route = inner if inner.startswith(f"{mount}/") else f"{mount}/{inner.lstrip('/')}"
            method = span["name"].partition(" ")[0]
            if span["kind"] == "server" and method.isupper():
                span = {**span, "name": f"{method} {route}"[:120]}
        if route and span["kind"] == "internal" and span["parent"] is not None:
            self._inner[span["parent"]] = route
            if len(self._inner) > _WAITING:
                self._inner.popitem(last=False)
        return span
