# SPDX-License-Identifier: Apache-2.0
"""Static files (HTML, CSS, JavaScript) that all pages share, served without a build step.

Each page adds an `app.js` that assembles the panels, and an `index.html`. That is either a complete
document or a set of fragments for the `frame.html` template. Each fragment follows a comment with
its name, and replaces the same comment in the template.
"""

from __future__ import annotations

import hashlib
import re
from dataclasses import dataclass
from importlib.resources import files
from typing import Final

from heliograph.web._routes import HEADERS, Response, Route, WebRequest

__all__ = ["File", "page_files"]

_CONTENT_TYPES: Final = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
}
_CACHE_FOREVER: Final = "private, max-age=31536000, immutable"


@dataclass(frozen=True, slots=True)
class File:
    """A static file.

    Attributes:
        content_type: The value of the `Content-Type` header.
        body: The file's content.
        tag: The ETag, derived from the content.
    """

    content_type: str
    body: bytes
    tag: str

    @classmethod
    def of(cls, content_type: str, body: bytes) -> File:
        """Create a file and compute its ETag."""
        return cls(content_type, body, f'"{hashlib.sha256(body).hexdigest()[:16]}"')


def page_files(package: str, folder: str) -> dict[str, File]:
    """Return a page's static files by name, including the shared ones.

    Args:
        package: The package that contains the page's own files.
        folder: Their directory within that package.
    """
    directories = (files(__name__) / "static", files(package) / folder)
    files_by_name = {
        path.name: File.of(_CONTENT_TYPES[path.name.rpartition(".")[2]], path.read_bytes())
        for directory in directories
        for path in directory.iterdir()
    }
    page = files_by_name["index.html"].body.decode()
    if page.startswith("<!doctype html>"):
        return files_by_name
    return {
        **files_by_name,
        "index.html": File.of(_CONTENT_TYPES["html"], _render_template(page).encode()),
    }


def _render_template(parts: str) -> str:
    _, *pieces = re.split(r"<!-- (\w+) -->\n", parts)
    fragments = dict(zip(pieces[::2], pieces[1::2], strict=True))
    frame = (files(__name__) / "frame.html").read_text("utf-8")
    return re.sub(r"<!-- (\w+) -->\n", lambda comment: fragments.get(comment[1], ""), frame)


def versioned_file_routes(package: str, directory: str) -> dict[str, Route]:
    """Return routes for a page's static files, with `index.html` at the root.

    The page loads its assets from a directory named after a hash of their content. Otherwise a
    browser would revalidate each of about twenty files whenever the page is opened.
    """
    files_by_name = page_files(package, directory)
    page = files_by_name.pop("index.html")
    tags = "".join(files_by_name[name].tag for name in sorted(files_by_name))
    version = hashlib.sha256(tags.encode()).hexdigest()[:12]
    body = re.sub(rb'(?<=")(?=\w+\.(?:css|js|svg)")', f"{version}/".encode(), page.body)
    return {
        "": file_route(File.of(page.content_type, body)),
        **{name: file_route(file) for name, file in files_by_name.items()},
        **{
            f"{version}/{name}": file_route(file, _CACHE_FOREVER)
            for name, file in files_by_name.items()
        },
    }


def file_route(file: File, cache: str = HEADERS["Cache-Control"]) -> Route:
    """Return a route that serves a file, or responds with 304 if the client's ETag matches."""

    def serve(request: WebRequest) -> Response:
        headers = {**HEADERS, "ETag": file.tag, "Cache-Control": cache}
        if request.headers.get("if-none-match") == file.tag:
            return Response(b"", file.content_type, 304, headers)
        return Response(file.body, file.content_type, 200, headers)

    return serve
