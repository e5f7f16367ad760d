# SPDX-License-Identifier: Apache-2.0
"""Runs the workload on a path, and reads its outputs after each round.

A path is a set of traits. Each one departs from a process that passes a catalog to `configure`,
calls `execute` and `span`, and exports cumulative metrics over HTTP.

    code        Passes definitions in `metrics=` instead of a catalog
    many        Emits events with `execute_many`
    typed       Emits through a typed module
    standalone  Emits through a library's standalone module
    sdk         Feeds the SDK's provider, with `instrument` or from the standalone module
    shared      Sets a shared directory, which `instrument` must ignore
    workers     Emits in forked workers, of which one is recycled and one is killed
    delta       Exports deltas
    grpc        Exports over gRPC
    buffer      Exports through the disk buffer
    none        Exports nothing
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from unittest.mock import patch

from opentelemetry.exporter.otlp.proto.common.metrics_encoder import encode_metrics
from opentelemetry.sdk import metrics as sdk
from opentelemetry.sdk.metrics.export import AggregationTemporality, InMemoryMetricReader

from heliograph import otel
from heliograph.apps import collect
from heliograph.catalog import Catalog, load_text
from heliograph.metrics._series import past_totals
from tests.parity import quarry
from tests.parity.emitters import BatchEmitter, Emitter, ModuleEmitter, UndeclaredEmitter
from tests.parity.facts import Facts, read_export, read_scrape
from tests.parity.workers import WorkerPool
from tests.parity.workload import Round
from tests.support.collectors import FakeCollector
from tests.support.exporting import exporting
from tests.support.known_catalogs import forget_catalogs
from tests.support.scraping import scrape_text


def outputs_of(traits: frozenset[str]) -> list[str]:
    return ["scrape"] if "none" in traits else ["otlp", "scrape"]


def run_path(
    traits: frozenset[str], rounds: Sequence[Round], directory: Path
) -> dict[str, list[Facts]]:
    """Return the facts of each output after each round."""
    facts: dict[str, list[Facts]] = {"otlp": [], "scrape": []}
    with ExitStack() as stack:
        stack.callback(forget_catalogs)  # a module's catalog would clash with later definitions
        # Mounting `heliograph.web` would set this for the rest of the test run.
        stack.enter_context(patch.object(past_totals, "_totals_required", True))
        if "shared" in traits:
            variables = {"HELIOGRAPH_MULTIPROCESS_DIR": str(directory / "shared")}
            stack.enter_context(patch.dict(os.environ, variables))
        emitter = _create_emitter(traits)
        export = (SdkExport if "sdk" in traits else BridgeExport)(traits, emitter, directory, stack)
        pool = stack.enter_context(closing(WorkerPool(emitter.perform, export.flush)))
        for round_ in rounds:
            if "workers" in traits:
                pool.run(round_)
            else:
                for operation in round_.operations:
                    emitter.perform(operation)
            facts["scrape"].append(read_scrape(scrape_text()))
            export.flush()
            facts["otlp"].append(export.read())
    return facts


def _create_emitter(traits: frozenset[str]) -> Emitter:
    if traits & {"typed", "standalone"}:
        return ModuleEmitter(standalone="standalone" in traits)
    if "code" in traits:
        return UndeclaredEmitter()
    return BatchEmitter() if "many" in traits else Emitter()


def _declarations(traits: frozenset[str], emitter: Emitter) -> dict[str, Any]:
    """Return the arguments that `configure` and `instrument` have in common."""
    arguments: dict[str, Any] = {"telemetry": emitter.telemetry}
    if "code" in traits:
        arguments["metrics"] = quarry.definitions()
        # This is an application without catalogs. Discovery would find the repository's own.
        arguments |= {"catalogs": Catalog([]), "undeclared": "export"}
    elif not isinstance(emitter, ModuleEmitter):
        arguments["catalogs"] = Catalog([load_text(quarry.catalog_text())])
    return arguments


class BridgeExport:
    """Exports to a collector with `configure`."""

    def __init__(
        self, traits: frozenset[str], emitter: Emitter, directory: Path, stack: ExitStack
    ) -> None:
        options = _declarations(traits, emitter)
        if "delta" in traits:
            options["temporality"] = "delta"
        if "grpc" in traits:
            options["protocol"] = "grpc"
        if "buffer" in traits:
            options["disk_buffer"] = directory / "buffer"
        self._collector = stack.enter_context(FakeCollector())
        destination = "none" if "none" in traits else self._collector
        self._app = stack.enter_context(exporting(destination, service_name="quarry", **options))

    def flush(self) -> None:
        self._app.flush()

    def read(self) -> Facts:
        return read_export(self._collector.metrics, has_readings=True)


class SdkExport:
    """Collects from the application's own provider."""

    def __init__(
        self, traits: frozenset[str], emitter: Emitter, _directory: Path, stack: ExitStack
    ) -> None:
        instruments = [sdk.ObservableCounter, sdk.Histogram] if "delta" in traits else []
        self._reader = InMemoryMetricReader(
            dict.fromkeys(instruments, AggregationTemporality.DELTA)
        )
        self._received: list[collect.Metric] = []
        provider = sdk.MeterProvider([self._reader], shutdown_on_exit=False)
        stack.callback(provider.shutdown)
        if "standalone" in traits:
            emitter.module.use_providers(meters=provider)
        else:
            options = _declarations(traits, emitter)
            stack.enter_context(
                otel.instrument(meter_provider=provider, signals=["metrics"], **options)
            )

    def flush(self) -> None:
        if data := self._reader.get_metrics_data():
            request = encode_metrics(data).SerializeToString()
            self._received += collect.decode("metrics", request, "protobuf").metrics

    def read(self) -> Facts:
        return read_export(self._received, has_readings=False)
