# SPDX-License-Identifier: Apache-2.0
"""Token authentication for pages: bearer tokens, the login form and its session cookie.

The token only ever travels in a request header, because URLs end up in access logs, spans and
`Referer` headers. A login link carries it in the URL fragment, which browsers don't send. The
login page's script reads it from there or from the form, and exchanges it for a cookie.

The cookie holds an expiry time and an HMAC of it, keyed with the token. Every worker and replica
can therefore verify it without shared state, and changing the token ends all sessions.
"""

from __future__ import annotations

import hmac
import time
from collections.abc import Callable
from importlib.resources import files
from typing import Final

from heliograph.web._panels import File, file_route
from heliograph.web._routes import HEADERS, Response, Route, Routes, WebRequest

_SESSION_LIFETIME_S: Final = 7 * 86_400
# The login script can't use `Authorization`, which a proxy may need for HTTP Basic authentication.
_LOGIN_HEADER: Final = "heliograph-token"
_NO_STORE: Final = {**HEADERS, "Cache-Control": "no-store"}
_CHALLENGE: Final = {**_NO_STORE, "WWW-Authenticate": 'Bearer realm="heliograph"'}
_UNAUTHORIZED: Final = Response(
    b"Missing or invalid token. Reload the page to log in, or send the header "
    b"'Authorization: Bearer <token>'.\n",
    status=401,
    headers=_CHALLENGE,
)


def require_token(
    routes: Routes, token: str, service_name: Callable[[], str] = lambda: "", hint: str = ""
) -> Routes:
    """Require a bearer token or a session cookie for `routes`, and add the login routes.

    Args:
        routes: The routes to protect. Without credentials, the root route shows the login form.
        token: The expected token.
        service_name: Returns the name of the service to which sessions are bound.
        hint: HTML that the login form adds to its instructions.
    """
    auth = _TokenAuth(token, service_name)
    static = files("heliograph.web._page") / "login"
    shared = files("heliograph.web._panels") / "static"
    html = (static / "login.html").read_bytes().replace(b"{hint}", hint.encode())
    form = Response(html, "text/html; charset=utf-8", 401, _CHALLENGE)
    style = (shared / "colours.css").read_bytes() + (static / "login.css").read_bytes()
    script = (static / "login.js").read_bytes()

    def protect(route: Route, rejection: Response) -> Route:
        return lambda request: route(request) if auth.accepts(request) else rejection

    return {
        **{name: protect(route, _UNAUTHORIZED if name else form) for name, route in routes.items()},
        "login": auth.log_in,
        "login.css": file_route(File.of("text/css; charset=utf-8", style)),
        "login.js": file_route(File.of("text/javascript; charset=utf-8", script)),
        "login.svg": file_route(File.of("image/svg+xml", (shared / "icon.svg").read_bytes())),
    }


class _TokenAuth:
    """Verifies tokens and session cookies, and issues the cookies."""

    def __init__(self, token: str, service_name: Callable[[], str]) -> None:
        self._key = token.encode()
        self._service_name = service_name

    def accepts(self, request: WebRequest) -> bool:
        """Return whether a request has the bearer token or a valid session cookie."""
        scheme, _, credentials = request.headers.get("authorization", "").partition(" ")
        if scheme.lower() == "bearer" and self._is_token(credentials):
            return True
        expected_name = self._cookie_name(request)
        # `http.cookies` would drop the whole header if one of the application's cookies is invalid.
        for cookie in request.headers.get("cookie", "").split(";"):
            name, _, value = cookie.strip().partition("=")
            if name == expected_name and self._is_session(request, value):
                return True
        return False

    def log_in(self, request: WebRequest) -> Response:
        """Exchange the token for a session cookie."""
        if not self._is_token(request.headers.get(_LOGIN_HEADER, "")):
            return _UNAUTHORIZED
        expires = str(int(time.time()) + _SESSION_LIFETIME_S)
        # Without a Path attribute, the browser scopes the cookie to the directory of this URL. That
        # is the mount path as the browser sees it, even if a proxy rewrites the path.
        cookie = (
            f"{self._cookie_name(request)}={expires}.{self._sign(request, expires)}; "
            f"Max-Age={_SESSION_LIFETIME_S}; HttpOnly; SameSite=Lax"
        )
        # The script reports its own scheme, since a proxy that terminates TLS may not.
        if "https" in {request.scheme, request.query.get("scheme")}:
            cookie += "; Secure"
        return Response(headers={**_NO_STORE, "Set-Cookie": cookie})

    def _is_token(self, candidate: str) -> bool:
        return hmac.compare_digest(_encode(candidate.strip()), self._key)

    def _is_session(self, request: WebRequest, value: str) -> bool:
        expires, _, signature = value.partition(".")
        is_signed = hmac.compare_digest(_encode(signature), self._sign(request, expires).encode())
        return is_signed and int(expires) > time.time()

    def _cookie_name(self, request: WebRequest) -> str:
        # Browsers share cookies between the ports of a host, so each service needs its own name.
        return f"heliograph_session_{self._sign(request, 'name')[:8]}"

    def _sign(self, request: WebRequest, text: str) -> str:
        message = f"{self._service_name()}\n{request.root}\n{text}"
        return hmac.digest(self._key, _encode(message), "sha256").hex()


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "backslashreplace")
