# SPDX-License-Identifier: Apache-2.0
"""Access control for the pages that commands serve: the gateway's, the demo's and `collect`'s.

The link that a command prints has the token in its path (`/<token>/`), so that it can be
bookmarked. A proxy would log that path, so `/` offers the live page's login as well.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from typing import Any, Final

from heliograph.apps._http.asgi_server import respond
from heliograph.web._asgi import Application, AsgiApplication
from heliograph.web._page.token_auth import require_token
lazy from heliograph.web._page.generated_token import GeneratedToken
lazy from heliograph.web._routes import Routes

_INVALID_LINK_MESSAGE: Final = (
    b"Invalid link. Open the one that the command printed, or remove the path to log in.\n"
)


def protect_page(routes: Routes, token: GeneratedToken) -> AsgiApplication:
    """Serve `routes` below `/<token>/`, and below `/` to clients that present the token."""
    login_routes = require_token(routes, token.value)
    with_login = Application(login_routes)
    with_path_token = Application(routes)

    async def serve(scope: Any, receive: Any, send: Any) -> None:
        path = scope["path"].strip("/")
        if secrets.compare_digest(path.partition("/")[0].encode(), token.value.encode()):
            await with_path_token({**scope, "root_path": f"/{token.value}"}, receive, send)
        elif path in login_routes:
            await with_login(scope, receive, send)
        else:
            # A browser shows the message, and then the login form. The URL is relative, because a
            # proxy may have stripped a prefix.
            root = "../" * (scope["path"].count("/") - 1) or "./"
            headers = {"Content-Type": "text/plain", "Refresh": f"2; url={root}"}
            await respond(send, 403, headers, _INVALID_LINK_MESSAGE)

    return serve


def announce_page(
    url: str, token: GeneratedToken, log: Callable[[str], object], *, to_private_file: bool = False
) -> None:
    """Tell the user how to open the page at `url`. See `GeneratedToken.announce`."""
    page = f"The page is at {url}"
    token.announce(page, f"{page}{token.value}/", log, to_private_file=to_private_file)
