# SPDX-License-Identifier: Apache-2.0
"""The declarative configuration file is translated to the equivalent settings."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest
from opentelemetry import propagate

from heliograph import otel
from heliograph.otel._settings.configuration import Options, Settings, resolve_settings
from heliograph.otel.errors import ConfigurationError

FILE = """
file_format: "1.0"
resource:
  attributes:
    - {name: service.name, value: "${SERVICE:-shop}"}
    - {name: shard, value: 3}
    - {name: zone, value: "5", type: string}
    - {name: room, value: "${ROOM}", type: int}
    - {name: teams, value: [till, "${TEAM}"], type: string_array}
    - {name: doors, value: [1, "${ROOM}"], type: int_array}
  attributes_list: "service.name=other,host.name=pi-3"
  detection/development: {detectors: [{service: }, {host: }, {process: }, {container: }]}
propagator:
  composite: [{tracecontext: }, {baggage: }]
attribute_limits: {attribute_count_limit: 64}
tracer_provider:
  processors:
    - simple: {exporter: {console: }}
    - batch:
        schedule_delay: 2000
        export_timeout: 30000
        exporter:
          otlp_http:
            endpoint: http://127.0.0.1:4318/v1/traces
            headers: [{name: api-key, value: "${env:KEY}"}, {name: empty, value: }]
            headers_list: tenant=nordwind
            compression: gzip
            timeout: 5000
            encoding: protobuf
  sampler:
    parent_based:
      root: {trace_id_ratio_based: {ratio: 0.25}}
      remote_parent_sampled: {always_on: }
meter_provider:
  readers:
    - periodic:
        interval: 10000
        exporter:
          otlp_grpc: {endpoint: "http://127.0.0.1:4317", temporality_preference: delta}
instrumentation: {general: {stability_opt_in_list: "${OTEL_SEMCONV_STABILITY_OPT_IN}"}}
"""


def resolve_file(
    directory: Path, text: str, options: Options | None = None, **variables: str
) -> Settings:
    file = directory / "otel.yaml"
    file.write_text(text, "utf-8")
    return resolve_settings(options or Options(), {"OTEL_CONFIG_FILE": str(file), **variables})


@pytest.mark.medium
def test_supported_settings_are_read_from_the_file(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    variables = {"KEY": "a,b=$$", "ROOM": "12", "TEAM": "stock", "SERVICE": ""}
    settings = resolve_file(tmp_path, FILE, OTEL_TRACES_SAMPLER="always_off", **variables)

    assert set(settings.destinations) == {"traces", "metrics"}
    traces, metrics = settings.destinations["traces"], settings.destinations["metrics"]
    assert (traces.endpoint, traces.protocol) == (
        "http://127.0.0.1:4318/v1/traces",
        "http/protobuf",
    )
    assert traces.headers == {"tenant": "nordwind", "api-key": "a,b=$$"}
    assert (traces.compression, traces.timeout) == ("gzip", 5.0)
    assert (metrics.endpoint, metrics.protocol) == ("127.0.0.1:4317", "grpc")
    assert (settings.queueing["traces"].delay, settings.queueing["metrics"].delay) == (2.0, 10.0)
    assert settings.temporality == "delta"
    assert "root:TraceIdRatioBased{0.25}" in settings.sampler.get_description()
    assert settings.span_limits.max_span_attributes == 64
    assert settings.propagators == ("tracecontext", "baggage")
    wanted = {
        "service.name": "shop",
        "shard": 3,
        "zone": "5",
        "room": 12,
        "teams": ("till", "stock"),
        "doors": (1, 12),
        "host.name": "pi-3",
        "process.pid": os.getpid(),
    }
    assert wanted.items() <= settings.resource.attributes.items()
    (record,) = caplog.records
    assert record.getMessage().endswith(
        ".yaml: resource.detection/development.detectors.3.container, "
        "tracer_provider.processors.0.simple.exporter.console"
    )


@pytest.mark.medium
def test_arguments_override_the_file(tmp_path: Path) -> None:
    options = Options(
        endpoint="http://127.0.0.1:9", service_name="till", sampler="always_on", headers={"a": "b"}
    )

    settings = resolve_file(tmp_path, FILE, options, KEY="k")

    assert settings.destinations["traces"].endpoint == "http://127.0.0.1:9/v1/traces"
    assert settings.destinations["traces"].headers["a"] == "b"
    assert settings.resource.attributes["service.name"] == "till"
    assert settings.sampler.get_description() == "AlwaysOnSampler"


@pytest.mark.parametrize(
    ("sampler", "found"),
    [
        ("{always_off: }", "AlwaysOffSampler"),
        ("{always_on: {}}", "AlwaysOnSampler"),
        ("{trace_id_ratio_based: {ratio: 0.5}}", "TraceIdRatioBased{0.5}"),
        ("{parent_based: {root: {always_off: }}}", "ParentBased{root:AlwaysOffSampler,"),
        ("{parent_based: }", "ParentBased{root:AlwaysOnSampler,"),
    ],
)
def test_sampler_is_read_from_the_file(tmp_path: Path, sampler: str, found: str) -> None:
    text = f'file_format: "1.0"\ntracer_provider: {{processors: [], sampler: {sampler}}}\n'

    assert resolve_file(tmp_path, text).sampler.get_description().startswith(found)


@pytest.mark.parametrize(
    ("before", "after", "message"),
    [
        (
            "http://127.0.0.1:4318/v1/traces",
            "ftp://c",
            r"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT at .*otel.yaml:24 is 'ftp://c', which starts",
        ),
        (
            '"1.0"',
            '"0.4"',
            r"OTEL_CONFIG_FILE can't be used: unsupported file_format '0.4': expected 1.x",
        ),
        (
            "{baggage: }",
            "{pigeon: }",
            r"OTEL_PROPAGATORS at .*otel.yaml:14 lists pigeon, which no installed",
        ),
        (
            "readers:",
            "readers: [",
            r"OTEL_CONFIG_FILE can't be used: .*otel.yaml:\d+:\d+: invalid YAML",
        ),
    ],
)
def test_error_names_its_location(tmp_path: Path, before: str, after: str, message: str) -> None:
    text = FILE.replace(before, after)

    with pytest.raises(ConfigurationError, match=message):
        resolve_file(tmp_path, text, KEY="k", HELIOGRAPH_STRICT_VARIABLES="true")


@pytest.mark.medium
def test_propagators_are_set_globally(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "otel.yaml"
    file.write_text('file_format: "1.0"\npropagator: {composite_list: baggage}\n', "utf-8")
    monkeypatch.setenv("OTEL_CONFIG_FILE", str(file))
    before = propagate.get_global_textmap()
    try:
        with otel.configure(catalogs="heliograph"):
            found: Any = propagate.get_global_textmap()
            assert found.fields == {"baggage"}
    finally:
        propagate.set_global_textmap(before)


@pytest.mark.parametrize("composite", ["[tracecontext, baggage]", "{tracecontext: , baggage: }"])
def test_propagators_may_be_listed_by_name(tmp_path: Path, composite: str) -> None:
    settings = resolve_file(tmp_path, f'file_format: "1.0"\npropagator: {{composite: {composite}}}')

    assert settings.propagators == ("tracecontext", "baggage")


def test_exporter_without_settings_is_not_reported_as_unsupported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    text = 'file_format: "1.0"\ntracer_provider: {processors: [batch: {exporter: {otlp_http: }}]}'

    assert list(resolve_file(tmp_path, text).destinations) == ["traces"]
    assert not caplog.records
