# SPDX-License-Identifier: Apache-2.0
"""Stores telemetry received over OTLP and serves the live page for it (`collect --web`)."""

from __future__ import annotations

import logging
import re
import sqlite3
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, Self

from heliograph.apps._http.asgi_server import HttpServer, in_thread
from heliograph.apps._http.path_token import announce_page, protect_page
from heliograph.apps.collect._model import Batch, Log, Metric, Point, Source, Span
from heliograph.apps.collect._page import panel_data
from heliograph.apps.collect._redacted_batches import UNMASKED, redact_batch
from heliograph.metrics.errors import DirectoryError
from heliograph.web._history import History, Series, Worker
from heliograph.web._history.database import FILE_NAME
from heliograph.web._page.generated_token import load_token
from heliograph.web._page.live_page import create_redactor, shown_catalogs
from heliograph.web._page.page_routes import page_routes
from heliograph.web._page.settings import create_temporary_directory, restore_directory
lazy from heliograph.apps.collect._receiver import Address

_log: Final = logging.getLogger("heliograph.web")
_PRUNE_INTERVAL_S: Final = 10.0
_MAX_PROCESSES_WITH_DROPS: Final = 1000
# The first group is enough to tell UUIDs apart, except in versions that start with a timestamp.
_RANDOM_UUID: Final = re.compile(r"([0-9a-f]{8})-[0-9a-f]{4}-[1-5][0-9a-f-]{21}", re.IGNORECASE)


class ReceivedPage:
    """A context manager that serves the page from a dedicated thread.

    The data is stored in a temporary directory, where `heliograph search` can find it until the
    context exits and deletes it.

    Args:
        listen: The address to listen on. Port 0 selects a free port.

    Attributes:
        url: The page's URL, including the token.
        history: The stored data.
    """

    url: str
    history: History

    def __init__(self, listen: Address) -> None:
        self._listen = listen
        self._token = load_token("heliograph collect")
        self._cleanup = ExitStack()
        self._redactor = create_redactor()
        self._pruned_at = 0.0
        self._dropped_by_process: dict[str, int] = {}

    def __enter__(self) -> Self:
        """Start the server.

        Raises:
            DirectoryError: The temporary directory is unsafe.
            OSError: The address can't be bound.
        """
        with ExitStack() as opened:
            directory = Path(opened.enter_context(create_temporary_directory()))
            self.history = History(lambda: restore_directory(directory) / FILE_NAME, self._redactor)
            routes = page_routes(self.history, shown_catalogs, received=True)
            serve = protect_page(routes, self._token)
            server = HttpServer(serve, self._listen.host, self._listen.port)
            try:
                opened.enter_context(in_thread(server, "heliograph-page"))
            except OSError as error:
                msg = f"the page cannot be served at {self._listen}: {error.strerror}"
                raise OSError(error.errno, msg) from error
            address = type(self._listen)(self._listen.host, server.port or 0)
            self._root_url = f"http://{address}/"
            self.url = f"{self._root_url}{self._token.value}/"
            self._cleanup = opened.pop_all()
        return self

    def __exit__(self, *exc: object) -> None:
        self._cleanup.close()

    def announce(self, log: Callable[[str], object]) -> None:
        """Print the page's link to the terminal, or else tell `log` where its token is."""
        announce_page(self._root_url, self._token, log)

    def take(self, batch: Batch) -> None:
        """Store a batch. Thread-safe. Data that can't be written is dropped, with a warning."""
        for name, part in _by_process(self._name_unmasked_values(batch)).items():
            items: list[Any] = [*part.spans, *part.logs, *part.metrics]
            version = items[0].source.resource.get("service.version", "")
            # In a container, a new version often has the same name and PID as the previous one.
            worker_id = f"{name} {version}"
            dropped = self._dropped_by_process.get(worker_id, 0)
            worker = Worker(
                worker_id, name, 0, dropped=dropped, version=str(version), is_local=False
            )
            try:
                self._write(part, worker)
            except (sqlite3.Error, DirectoryError) as error:
                worker.dropped += len(part.spans) + len(part.logs)
                trouble = self.history.recover(error)
                if not self.history.trouble:
                    _log.warning("The live page is dropping data: %s", trouble)
                self.history.trouble = trouble
            else:
                self.history.trouble = ""
            has_capacity = len(self._dropped_by_process) < _MAX_PROCESSES_WITH_DROPS
            if dropped or (worker.dropped and has_capacity):
                self._dropped_by_process[worker_id] = worker.dropped

    def _name_unmasked_values(self, batch: Batch) -> Batch:
        """Give each item an attribute that names the values that the page will omit or mask."""

        def annotate(item: Any, alone: Batch) -> Any:
            names: set[str] = set()
            redact_batch(alone, self._redactor, names)
            if not names:
                return item
            return replace(item, attributes={UNMASKED: ", ".join(sorted(names)), **item.attributes})

        def annotate_points(metric: Metric) -> Metric:
            points = tuple(
                annotate(point, Batch(metrics=(replace(metric, points=(point,)),)))
                for point in metric.points
            )
            return replace(metric, points=points)

        return Batch(
            tuple(annotate(span, Batch(spans=(span,))) for span in batch.spans),
            tuple(map(annotate_points, batch.metrics)),
            tuple(annotate(record, Batch(logs=(record,))) for record in batch.logs),
        )

    def _write(self, batch: Batch, worker: Worker) -> None:
        now = time.monotonic()
        if now >= self._pruned_at + _PRUNE_INTERVAL_S:
            self._pruned_at = now
            self.history.prune()
        self.history.write(
            [(span.trace_id, panel_data.span(span, _sender)) for span in batch.spans],
            [panel_data.log(record, _sender) for record in batch.logs],
            worker,
            [_series(metric, point) for metric in batch.metrics for point in metric.points],
        )


def _series(metric: Metric, point: Point) -> Series:
    data = panel_data.metric(metric, point, _sender)
    del data["at"]  # so that a point with unchanged values doesn't count as an update
    value: Any = data.get("value", data.get("p95"))
    return Series(data, value)


def _by_process(batch: Batch) -> dict[str, Batch]:
    """Split a batch by process, because a collector may forward data from several at once."""
    spans: defaultdict[str, list[Span]] = defaultdict(list)
    metrics: defaultdict[str, list[Metric]] = defaultdict(list)
    logs: defaultdict[str, list[Log]] = defaultdict(list)
    for span in batch.spans:
        spans[_sender(span.source)].append(span)
    for metric in batch.metrics:
        metrics[_sender(metric.source)].append(metric)
    for record in batch.logs:
        logs[_sender(record.source)].append(record)
    return {
        name: Batch(tuple(spans[name]), tuple(metrics[name]), tuple(logs[name]))
        for name in dict.fromkeys([*spans, *metrics, *logs])
    }


def _sender(source: Source) -> str:
    """Return the service name, followed by an ID of the process if one is known.

    The instance ID is preferred, because the PID is often the same in every container.
    """
    ids = (source.resource.get(key) for key in ("service.instance.id", "process.pid"))
    process = str(next((value for value in ids if value not in (None, "")), ""))
    if match := _RANDOM_UUID.fullmatch(process):
        process = match[1]
    return f"{source.service}:{process}" if process else source.service
