# SPDX-License-Identifier: Apache-2.0
"""Redacts the paths in free text that match a route with a secret parameter.

Access logs and error messages repeat a path without its route, such as `/invoices/{token}`.
"""

from __future__ import annotations

import re
from typing import Final

from heliograph._secret_patterns import urls
from heliograph._util.lazy_patterns import lazy_pattern

_ROUTE_PLACEHOLDER: Final = lazy_pattern(urls.ROUTE_PLACEHOLDER)
_PATH_IN_TEXT: Final = lazy_pattern(r"""/[^\s"'?]*+""")
_MAX_SECRET_ROUTES: Final = 64


class SecretRoutes:
    """The routes with a secret parameter that have been seen so far."""

    def __init__(self) -> None:
        # The set is replaced instead of modified, because other threads iterate over it.
        self._templates: frozenset[tuple[str, ...]] = frozenset()

    def remember(self, route: object) -> None:
        """Remember the value of an `http.route` attribute, if it has a secret parameter."""
        if not isinstance(route, str) or not (template := urls.parse_secret_route(route)):
            return
        # A route without a literal segment, such as `/{token}`, would match every path.
        if set(template) - {"", urls.REDACTED} and len(self._templates) < _MAX_SECRET_ROUTES:
            self._templates |= {template}

    def redact(self, text: str) -> str:
        """Redact the secret segments of the paths that match a remembered route."""
        return urls.substitute(_PATH_IN_TEXT, self._redact_path, text) if self._templates else text

    def _redact_path(self, match: re.Match[str]) -> str:
        path = match[0].rstrip(".,:;)]\\")  # punctuation of the surrounding sentence
        if path.endswith(".py") or "/:" in path or _ROUTE_PLACEHOLDER.search(path):
            return match[0]  # a frame of a stack trace, or the route itself
        suffix = match[0][len(path) :]
        for template in self._templates:
            path = urls.redact_path(path, template) or path
        return path + suffix
