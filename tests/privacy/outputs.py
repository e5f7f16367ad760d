# SPDX-License-Identifier: Apache-2.0
"""The outputs in which the matrix looks for values. To add one, add a row to `OUTPUTS`."""

from __future__ import annotations

import asyncio
import io
import logging
import re
import sqlite3
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import NamedTuple, TextIO

import heliograph
from heliograph import handlers, metrics, stream
from tests.privacy.canaries import Route
from tests.privacy.runs import FACTORS
from tests.privacy.vault import EVENT_NAMES

FAILURE_EVENT = "telemetry.handler.failure"


class Remains(NamedTuple):
    """What an application has left behind. `exported` has the OTLP requests of each signal."""

    directory: Path
    stdout: str
    stderr: str
    exported: Mapping[str, bytes]


class Output(NamedTuple):
    """An output.

    Attributes:
        name: Its name.
        routes: What it receives.
        read: Returns its content, after the application has exited.
        exports: The values of the `export` factor with which it exists.
        start: Keeps it running in the process that emits the values.
    """

    name: str
    routes: Route
    read: Callable[[Remains], bytes]
    exports: frozenset[str] = frozenset(FACTORS["export"])
    start: Callable[[], AbstractContextManager[object]] | None = None


def _local(name: str, routes: Route, write: Callable[[TextIO], Iterator[None]]) -> Output:
    """Return an output that a generator function writes to a file. It yields once it is ready."""

    @contextmanager
    def start() -> Iterator[None]:
        with Path(f"{name}.out").open("w", encoding="utf-8") as file:
            yield from write(file)

    return Output(name, routes, partial(_read_file, f"{name}.out"), start=start)


def _read_file(name: str, remains: Remains) -> bytes:
    return (remains.directory / name).read_bytes()


@contextmanager
def _attached(handler: Callable[..., None], events: list[str]) -> Iterator[None]:
    heliograph.attach_many(handler, events, handler)
    yield
    heliograph.detach(handler)


@contextmanager
def _logged(name: str, file: TextIO) -> Iterator[logging.Logger]:
    logger = logging.getLogger(name)
    handler = logging.StreamHandler(file)
    logger.addHandler(handler)
    yield logger
    logger.removeHandler(handler)


def _console(file: TextIO) -> Iterator[None]:
    with _attached(handlers.Console(file), EVENT_NAMES):
        yield


def _json_lines(file: TextIO, events: list[str] = EVENT_NAMES) -> Iterator[None]:
    with handlers.JsonLines(file.name) as handler, _attached(handler, events):
        yield


def _log_lines(file: TextIO) -> Iterator[None]:
    with _logged("lines", file) as logger:
        logger.setLevel(logging.DEBUG)
        logger.propagate = False
        with _attached(handlers.LogLine(logger, traceback=True), EVENT_NAMES):
            yield


def _warnings(file: TextIO) -> Iterator[None]:
    with _logged("heliograph", file):
        yield


def _stream(file: TextIO) -> Iterator[None]:
    snapshots = stream.events(*EVENT_NAMES, FAILURE_EVENT)

    async def read() -> list[object]:
        snapshots.close()
        return [snapshot async for snapshot in snapshots]

    yield
    file.write(repr(asyncio.run(read())))


def _scrape(file: TextIO) -> Iterator[None]:
    """Define metrics in code with every key as a tag, mount the live page, and scrape /metrics."""
    from heliograph import web
    from heliograph.web._page.live_page import _recorders

    tags = ["door", "holder", "label", "note", "link", "former"]
    definitions = [
        metrics.histogram(f"code.{key}", event="vault.opened", measurement=key, tags=tags, unit="1")
        for key in ("weight", "balance")
    ]
    metrics.Aggregate(definitions).attach()
    site = web.wsgi(page=web.Page(directory=Path("page").absolute(), token="invented-page-token"))
    yield
    request = {
        "REQUEST_METHOD": "GET",
        "PATH_INFO": "/metrics",
        "HTTP_AUTHORIZATION": "Bearer invented-page-token",
        "HTTP_ACCEPT": "application/openmetrics-text",  # includes exemplars
        "wsgi.input": io.BytesIO(),
    }
    file.write(b"".join(site(request, lambda *_: None)).decode())
    for _, recorder in _recorders.values():
        recorder.close()  # the page has no public flush


def _inflated(data: bytes) -> bytes:
    """Return data, followed by the content of every gzip or zlib stream in it."""
    parts = [data]
    for header in re.finditer(rb"\x1f\x8b\x08|\x78[\x01\x5e\x9c\xda]", data):
        with suppress(zlib.error):
            parts.append(zlib.decompressobj(zlib.MAX_WBITS | 32).decompress(data[header.start() :]))
    return b"".join(parts)


def _read_page(remains: Remains, *, metric_tables: bool) -> bytes:
    """Return all values in the live page's tables of metrics, or in its other tables."""
    values: list[object] = []
    for file in remains.directory.glob("page/*"):
        if not (file.is_file() and file.read_bytes().startswith(b"SQLite")):
            continue
        with closing(sqlite3.connect(file)) as database:
            tables = database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")
            for (table,) in tables.fetchall():
                if (table in {"series", "sample"}) == metric_tables:
                    values += chain.from_iterable(database.execute(f'SELECT * FROM "{table}"'))
    return b" ".join(
        _inflated(value) if isinstance(value, bytes) else str(value).encode() for value in values
    )


def _read_disk_buffer(remains: Remains) -> bytes:
    files = filter(Path.is_file, (remains.directory / "buffer").rglob("*"))
    return b"".join(_inflated(file.read_bytes()) for file in files)


def _read_console_exporter(remains: Remains) -> bytes:
    """Return its indented JSON, without the lines that `logging` prints as a last resort."""
    return "\n".join(re.findall(r'(?m)^ +".*', remains.stderr)).encode()


_SIGNALS = Route.SPANS | Route.LOGS | Route.EXPORTED_METRICS
_OTLP = frozenset(FACTORS["export"]) - {"console", "disk"}
OUTPUTS = [
    Output("OTLP spans", Route.SPANS, lambda remains: remains.exported["traces"], _OTLP),
    Output("OTLP logs", Route.LOGS, lambda remains: remains.exported["logs"], _OTLP),
    Output(
        "OTLP metrics", Route.EXPORTED_METRICS, lambda remains: remains.exported["metrics"], _OTLP
    ),
    Output("console exporter", _SIGNALS, _read_console_exporter, frozenset({"console"})),
    Output("disk buffer", _SIGNALS, _read_disk_buffer, frozenset({"disk"})),
    Output("page", Route.SPANS | Route.LOGS, partial(_read_page, metric_tables=False)),
    Output("page metrics", Route.LOCAL_METRICS, partial(_read_page, metric_tables=True)),
    Output("baggage", Route.BAGGAGE, partial(_read_file, "baggage.out")),
    Output(
        "pytest", Route.SNAPSHOTS, lambda remains: remains.stdout.encode(), frozenset({"pytest"})
    ),
    _local("scrape", Route.LOCAL_METRICS, _scrape),
    _local("Console", Route.HANDLERS, _console),
    _local("JsonLines", Route.HANDLERS, _json_lines),
    _local("LogLine", Route.HANDLERS, _log_lines),
    _local("stream", Route.SNAPSHOTS, _stream),
    _local("warnings", Route.HANDLER_FAILURES, _warnings),
    _local("failure events", Route.HANDLER_FAILURES, partial(_json_lines, events=[FAILURE_EVENT])),
]
