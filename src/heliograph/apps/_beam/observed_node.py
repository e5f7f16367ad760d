# SPDX-License-Identifier: Apache-2.0
"""Observe and export one node, reconnecting with backoff whenever the connection is lost."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Hashable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from heliograph import Telemetry, otel
from heliograph._util.randomness import rng
from heliograph.apps._beam.config import NodeConfig, open_config
from heliograph.apps._beam.span_options import check_span_options, rename_spans
from heliograph.beam import (
    BeamError,
    ObservedError,
    ObserveError,
    Progress,
    UnreachableError,
)
from heliograph.beam._catalogs import read
from heliograph.catalog import Catalog, CatalogError, PatternError
from heliograph.metrics._aggregate import attached_to
from heliograph.otel._settings.configuration import Options, resolve_settings, sdk_exporter_names
from heliograph.otel._settings.variable_parsing import Environment
lazy from heliograph.beam import Observation
lazy from heliograph.otel import Bridge

_log: Final = logging.getLogger("heliograph.beam")

_MIN_RETRY_DELAY_S: Final = 1.0
_MAX_RETRY_DELAY_S: Final = 30.0
_POLL_INTERVAL_S: Final = 5.0  # for new libraries, abandoned spans and other exporters
_DELAY_ENV_VARS: Final = "OTEL_BSP_SCHEDULE_DELAY", "OTEL_BLRP_SCHEDULE_DELAY"
# A killed process loses at most this many seconds of spans and log records.
_DISK_FLUSH_DELAY_S: Final = 0.5
_EXPECTED_ERRORS: Final = (BeamError, CatalogError, PatternError, otel.ConfigurationError, OSError)
"""Errors with self-explanatory messages. All others are logged with a traceback."""


class ObservedNode:
    """Exports one node's events until the task that runs `run` is canceled."""

    def __init__(
        self,
        config: NodeConfig,
        endpoint: str | None,
        otlp: Mapping[str, Any],
        disk_buffer: Path | None,
    ) -> None:
        self.config = config
        self._endpoint = endpoint
        self._otlp = otlp
        self._disk_buffer = disk_buffer
        self._telemetry = Telemetry()
        self._progress = Progress()
        self._bridge: Bridge | None = None
        self._observation: Observation | None = None
        self._exported_catalog: Catalog | None = None
        self._failure: str | None = None
        self._losses = 0
        self._last_observation: Observation | None = None  # retained after a disconnect
        self._other_exporters: list[str] = []
        self._gap: tuple[int, int | None] | None = None

    def state(self) -> dict[str, Any]:
        """Return this node's entry in the `/health` response."""
        state: dict[str, Any] = {"connected": self._observation is not None}
        if self._observation is not None:
            state["events"] = dict(self._observation.counts)
        if self._gap is not None:
            gap_start, gap_end = self._gap
            state["unseen"] = {
                "since": _format_iso_time(gap_start),
                "until": None if gap_end is None else _format_iso_time(gap_end),
            }
        if self._other_exporters:
            state["other_exporters"] = self._other_exporters
        if self._failure is not None:
            state["failure"] = self._failure
        return {**state, "losses": self._losses}

    async def run(self) -> None:
        """Observe the node and retry after any failure. Flush its telemetry when canceled."""
        delay = _MIN_RETRY_DELAY_S
        try:
            while True:
                started = time.monotonic()
                max_delay = _MAX_RETRY_DELAY_S
                try:
                    await self._observe()
                    continue
                except ObservedError as observed:
                    self._stand_by(observed)
                    max_delay = _MIN_RETRY_DELAY_S
                except Exception as caught:  # noqa: BLE001 - the other nodes are still observed
                    error = _first_exception(caught)
                    self._handle_failure(error)
                    # Events are lost until the node is observed again, so retry every second
                    # while it is unreachable, and every two seconds while it is starting.
                    if isinstance(error, UnreachableError):
                        max_delay = _MIN_RETRY_DELAY_S
                    elif isinstance(error, ObserveError):
                        max_delay = 2 * _MIN_RETRY_DELAY_S
                if time.monotonic() - started > _MAX_RETRY_DELAY_S:
                    delay = _MIN_RETRY_DELAY_S
                delay = min(delay, max_delay)
                await asyncio.sleep(delay * rng.uniform(0.5, 1))
                delay *= 2
        finally:
            if self._bridge is not None:
                if self._last_observation is not None:
                    self._end_abandoned_spans(
                        self._last_observation.give_up(), self._last_observation.ended
                    )
                await self._shut_down(self._bridge)

    async def _shut_down(self, bridge: Bridge) -> None:
        aggregates = list(attached_to(self._telemetry))
        self._bridge = None
        try:
            await asyncio.shield(asyncio.to_thread(bridge.shutdown))
        finally:
            # Otherwise, the next bridge in this process would find the gauges in the disk buffer.
            for aggregate in aggregates:
                aggregate.end_present()

    async def _observe(self) -> None:
        config = self.config
        if self._bridge is None:  # before connecting, so that a failure to connect is exported
            await self._export(read(config.catalogs or (), sensitive=config.sensitive))
        async with open_config(config, self._telemetry) as node:
            libraries = await node.libraries()
            catalog = await node.catalog(config.catalogs, sensitive=config.sensitive)
            check_span_options(config.catalogs, config.span_names, config.quiet_spans)
            await self._export(catalog)
            async with node.events(
                catalog,
                *config.events,
                names=config.names,
                sensitive=config.sensitive,
                progress=self._progress,
                standby=config.standby,
                dated=True,
                unhandled=False,
            ) as observation:
                previous = self._last_observation
                self._observation = observation
                self._last_observation = observation
                self._failure = None
                self._telemetry.execute("beam.node.connected", {}, {"node": node.name})
                catalog_names = ", ".join(
                    document.name for document in catalog.documents if document.name != "beam"
                )
                _log.info("%s is observed: %s", node.name, catalog_names)
                if previous is not None:
                    self._end_abandoned_spans(observation.take_over(previous), observation.ended)
                # A node that is still booting may start more libraries.
                while True:
                    # Ignore timeouts from an overloaded node. A lost connection cancels the
                    # whole block anyway.
                    with suppress(UnreachableError):
                        if await node.libraries() != libraries:
                            break
                        self._end_abandoned_spans(await observation.abandoned(), observation.ended)
                        self._log_other_exporters(await observation.others())
                    self._log_gap(observation.unseen)
                    await asyncio.sleep(_POLL_INTERVAL_S)
                _log.info("The libraries running on %s have changed", node.name)
        self._end_gauges()

    def _end_gauges(self) -> None:
        """End the gauges, which would otherwise outlive their node or library forever."""
        for aggregate in attached_to(self._telemetry):
            aggregate.end_present()

    def _end_abandoned_spans(
        self,
        spans: Iterable[tuple[str, Hashable]],
        ended: dict[tuple[str, Hashable], int],
    ) -> None:
        """End abandoned spans, which would otherwise stay open until this process exits."""
        assert self._bridge is not None, "the bridge is created before the first connection"
        for span, context in spans:
            self._bridge.give_up(span, context, ended.pop((span, context), None))

    async def _export(self, catalog: Catalog) -> None:
        """Ensure that the bridge exports the catalog's events."""
        catalog = rename_spans(catalog, self.config.span_names)
        previous = self._exported_catalog
        if self._bridge is None or previous is None:
            self._configure_bridge(catalog)
        elif self.config.catalogs is None:
            # Libraries come and go. Keeping the bridge preserves its queues and its counters.
            for document in catalog.documents:
                self._bridge.add(document)
        elif catalog.documents != previous.documents:  # a file was edited
            if _catalog_names(catalog) != _catalog_names(previous):
                # `configure` doesn't replace a bridge that has other catalogs.
                await self._shut_down(self._bridge)
            self._configure_bridge(catalog)

    def _configure_bridge(self, catalog: Catalog) -> None:
        config = self.config
        otlp = self._otlp
        cumulative = _is_cumulative(self._endpoint, otlp)
        self._progress.differences = not cumulative
        if self._disk_buffer is not None:
            otlp = _with_disk_buffer(self._disk_buffer, config.service, otlp, cumulative=cumulative)
        if config.quiet_spans:
            otlp = _with_quiet_spans(config, catalog, otlp)
        self._bridge = otel.configure(
            self._endpoint,
            service_name=config.service,
            resource_attributes={"service.instance.id": config.name},
            catalogs=catalog,
            telemetry=self._telemetry,
            **otlp,
        )
        self._exported_catalog = catalog
        self._progress.exported = self._bridge.follow(lambda: self._progress.handled)

    def _log_other_exporters(self, others: list[str]) -> None:
        if others and others != self._other_exporters:
            _log.warning(
                "%s is also observed by another exporter (%s), so telemetry is duplicated. Stop "
                "one of them, or set `standby`",
                self.config.name,
                "; ".join(others),
            )
        elif self._other_exporters and not others:
            _log.info("%s is no longer observed by another exporter", self.config.name)
        self._other_exporters = others

    def _log_gap(self, gap: tuple[int, int | None] | None) -> None:
        if gap is None or gap == self._gap:
            return
        self._gap = gap
        gap_start, gap_end = gap
        if gap_end is None:
            text = "No events from %s since %s: its `telemetry` has lost all handlers"
            _log.warning(
                f"{text} and accepts no new ones", self.config.name, _format_iso_time(gap_start)
            )
        else:
            text = "Missed the events of %s from %s to %s: its `telemetry` had lost all handlers"
            _log.warning(
                text, self.config.name, _format_iso_time(gap_start), _format_iso_time(gap_end)
            )

    def _stand_by(self, error: ObservedError) -> None:
        text = str(error)
        if text != self._failure:
            _log.info("%s; standing by until that exporter disconnects", text)
        self._failure = text

    def _handle_failure(self, error: Exception) -> None:
        self._observation = None
        if self._last_observation is not None:
            self._last_observation.fail_overdue()  # the node may never come back
        text = str(error) or type(error).__name__
        if text != self._failure:  # log once, not on every retry
            trace = None if isinstance(error, _EXPECTED_ERRORS) else error
            _log.warning("%s is not observed: %s; retrying", self.config.name, text, exc_info=trace)
        if self._failure is None:  # one restart causes several different errors, but is one loss
            self._losses += 1
            self._end_gauges()
            metadata = {"node": self.config.name, "failure": error}
            self._telemetry.execute("beam.node.lost", {}, metadata)
        self._failure = text


def _catalog_names(catalog: Catalog) -> set[str]:
    return {document.name for document in catalog.documents}


def _with_quiet_spans(
    config: NodeConfig, catalog: Catalog, otlp: Mapping[str, Any]
) -> dict[str, Any]:
    """Add the node's quiet spans to the tail sampling settings."""
    # The sampler sees a span's initial name, which is its `span_name` unless that has fields.
    renamed = {name: span.span_name for name, span in catalog.spans.items()} | {**config.span_names}
    exported_names = [renamed.get(name) or name for name in config.quiet_spans]
    sampling = otlp.get("tail_sampling") or otel.TailSampling()
    names = {*sampling.quiet_spans, *config.quiet_spans, *exported_names}
    return {**otlp, "tail_sampling": replace(sampling, quiet_spans=names)}


def _with_disk_buffer(
    directory: Path, service: str, otlp: Mapping[str, Any], *, cumulative: bool
) -> dict[str, Any]:
    """Add the export settings that minimize data loss if the process is killed."""
    defaults: dict[str, Any] = {"disk_buffer": directory}
    if not any(map(os.environ.get, _DELAY_ENV_VARS)):
        defaults["delay"] = _DISK_FLUSH_DELAY_S
    if cumulative:
        # File-backed metrics let the next process continue this one's cumulative totals.
        defaults["multiprocess_dir"] = directory / f"metrics-{quote(service, safe='')}"
    return {**defaults, **otlp}


def _is_cumulative(endpoint: str | None, otlp: Mapping[str, Any]) -> bool:
    """Return whether `otel.configure` will select cumulative rather than delta temporality."""
    options = Options(
        endpoint=endpoint,
        protocol=otlp.get("protocol"),
        temporality=otlp.get("temporality"),
        multiprocess_dir=otlp.get("multiprocess_dir", otlp.get("workers")),
        # The destination only matters if it is an SDK exporter, which has its own preference.
        signals=["metrics"] if sdk_exporter_names("metrics", Environment()) else (),
    )
    return resolve_settings(options).temporality == "cumulative"


def _first_exception(error: Exception) -> Exception:
    """Return the first exception in a possibly nested exception group."""
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    return error


def _format_iso_time(time: int) -> str:
    """Format nanoseconds since the epoch as an ISO 8601 timestamp."""
    return datetime.fromtimestamp(time / 1e9, UTC).isoformat(timespec="seconds")
