# SPDX-License-Identifier: Apache-2.0
"""Token authentication by URL path (`/<token>/`), for the gateway's page and `collect --web`."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Any

from heliograph.apps.asgi_server import respond

if TYPE_CHECKING:
    from heliograph.web.asgi import AsgiApplication


def require_path_token(token: str, serve: AsgiApplication, url_source: str) -> AsgiApplication:
    """Serve an application below `/<token>/`, and respond with 403 to any other path.

    `url_source` completes the sentence "Open the URL that ..." in that response.
    """

    async def guarded(scope: Any, receive: Any, send: Any) -> None:
        first_segment = scope["path"].removeprefix("/").partition("/")[0]
        if secrets.compare_digest(first_segment.encode(), token.encode()):
            await serve({**scope, "root_path": f"/{token}"}, receive, send)
        else:
            text = f"Missing or invalid token. Open the URL that {url_source}.\n"
            await respond(send, 403, {"Content-Type": "text/plain"}, text.encode())

    return guarded
