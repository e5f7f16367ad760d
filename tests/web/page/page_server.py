# SPDX-License-Identifier: Apache-2.0
"""Runs an application with a live page in a real server."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any, Self

from tests.apps.demo.browser import Browser, Page
from tests.support.http_client import http_get, http_request
from tests.support.page_tokens import read_token
from tests.support.processes import REPOSITORY
from tests.web.servers import ServerProcess


class PageServer(ServerProcess):
    """A server whose application mounts the live page, and whose collector is unreachable.

    Args:
        directory: The directory for the server's log, and by default for the page's data.
        command: The module to run, followed by its arguments.
        ready_pattern: Matches the server's log twice when its workers are ready.
        page_path: The path at which the page is mounted.
        cwd: The working directory.
        **variables: Additional environment variables.

    Attributes:
        base_url: The server's URL, without a trailing slash.
        page_url: The page's URL.
    """

    def __init__(
        self,
        directory: Path,
        command: list[str],
        ready_pattern: str,
        page_path: str,
        *,
        cwd: Path = REPOSITORY,
        **variables: str,
    ) -> None:
        defaults = {"DATA_DIRECTORY": str(directory)}
        super().__init__(
            [sys.executable, "-m", *command],
            directory / "server.log",
            cwd=cwd,
            **(defaults | variables),
        )
        self._ready_pattern = ready_pattern
        self._page_path = page_path

    def __enter__(self) -> Self:
        try:
            self.base_url = self.wait_for_log(r"http://127\.0\.0\.1:\d+")
            self.wait_for_log(self._ready_pattern, count=2)
        except BaseException:
            self.__exit__()
            raise
        self.page_url = f"{self.base_url}{self._page_path}"
        return self

    @property
    def token(self) -> str:
        """The token that the page has generated."""
        return read_token(self.wait_for_log(r"its token is in .+\n"))

    @property
    def bearer(self) -> dict[str, str]:
        """The request header that presents the generated token."""
        return {"Authorization": f"Bearer {self.token}"}

    def get(self, path: str) -> bytes:
        """Return the response body for a path, even if the status is an error."""
        return http_request(f"{self.base_url}{path}").body

    def get_from_page(self, route: str) -> str:
        """Return the body of one of the page's routes, such as "latest"."""
        return http_get(f"{self.page_url}{route}", headers=self.bearer)

    def open_page(self, browser: Browser, url: str = "", **size: Any) -> Page:
        """Open the page, or `url`, in a browser that has already logged in."""
        response = http_request(f"{self.page_url}login", headers={"Heliograph-Token": self.token})
        name, _, value = response.headers["Set-Cookie"].partition(";")[0].partition("=")
        cookie = {"name": name, "value": value, "url": self.page_url}
        browser.call("Storage.setCookies", {"cookies": [cookie]})
        return browser.page(url or self.page_url, **size)

    def latest(self, topic: str) -> list[dict[str, Any]]:
        """Return the page's latest items of a topic, such as "trace"."""
        items = json.loads(self.get_from_page("latest"))["items"]
        return [item for item_topic, _, item in items if item_topic == topic]
