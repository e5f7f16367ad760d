# SPDX-License-Identifier: Apache-2.0
"""Compare the reader of `OTEL_CONFIG_FILE` with OpenTelemetry's own, and with the specification."""

from __future__ import annotations

import os

import pytest

from heliograph.otel._settings.configuration import Options, resolve_settings

EXPORT = """
tracer_provider:
  processors:
    - batch:
        exporter:
          otlp_http: &shared {endpoint: "http://127.0.0.1:9/v1/traces", timeout: 3000}
meter_provider:
  readers:
    - periodic:
        exporter:
          otlp_http: %s
"""
VARIABLES = {
    "OTEL_RESOURCE_ATTRIBUTES": "team=Blue%20Harbor, sum = 1+1%3D2 ,broken,empty=",
    "OTEL_SERVICE_NAME": "from-variable",
    "TEXT": "value",
    "NESTED": "${TEXT}",
    "NUMBER": "12",
    "UPPER": "TRUE",
    "TITLE": "True",
    "NEGATIVE": "False",
}
STRINGS = [
    *("${NUMBER}", "${TEXT} and ${NUMBER}", "${NESTED}", "${UNSET}", "${UNSET:-other}"),
    *("$${TEXT}", "$$${TEXT}", "a $ b", "${UNSET:-${TEXT}}", "$${TEXT:?no}"),
]


@pytest.fixture
def reference():
    # The package pins the SDK's version, so test-oldest and test-newest omit this file.
    return pytest.importorskip("opentelemetry.configuration.file")


@pytest.fixture
def file(tmp_path, monkeypatch):
    path = tmp_path / "otel.yaml"
    for name, value in {**VARIABLES, "OTEL_CONFIG_FILE": str(path)}.items():
        monkeypatch.setenv(name, value)
    return path


def read(file, text):
    file.write_text(f'file_format: "1.0"\n{text}\n', "utf-8")
    return resolve_settings(Options(), os.environ)


def attributes(**values_by_type):
    return "resource:\n  attributes:" + "".join(
        f"\n    - name: {kind}{number}\n      type: {kind}\n      value: {value}"
        for kind, values in values_by_type.items()
        for number, value in enumerate(values)
    )


def comparable(resource):
    found = dict(resource.attributes)
    found.pop("service.instance.id", None)  # random
    found["service.name"] = found["service.name"].partition(":")[0]  # may name the executable
    return {name: (type(value), value) for name, value in found.items()}


@pytest.mark.medium
@pytest.mark.parametrize(
    "text",
    [
        "",
        "resource: {attributes: [{name: service.name, value: shop}]}",
        "resource:\n  attributes_list: ${OTEL_RESOURCE_ATTRIBUTES}",
        "resource: {attributes_list: 'a=1,b=2', attributes: [{name: a, value: own}]}",
        "resource: {detection/development: {detectors: [{service: }, {host: }]}}",
        "resource: {attributes: [&first {name: a, value: 1, type: int}, {<<: *first, name: b}]}",
        attributes(
            bool=["${UPPER}", "${TITLE}", "${NEGATIVE}"], bool_array=['["${TITLE}", "${NEGATIVE}"]']
        ),
        attributes(int=["${NUMBER}"], double=["${NUMBER}"], string=STRINGS),
    ],
)
def test_resource_matches_the_reference(reference, file, text):
    ours = read(file, text).resource
    theirs = reference.create_resource(reference.load_config_file(str(file)).resource)

    assert comparable(ours) == comparable(theirs)


@pytest.mark.medium
@pytest.mark.parametrize(
    "exporter",
    [
        "{<<: *shared}",
        "{timeout: 500, <<: *shared, temporality_preference: delta}",
        "{<<: [{timeout: 700, temporality_preference: low_memory}, *shared]}",
        "{<<: {<<: *shared, timeout: 900}, temporality_preference: cumulative}",
    ],
)
def test_exporter_matches_the_reference(reference, file, exporter, caplog):
    ours = read(file, EXPORT % exporter)
    (reader,) = reference.load_config_file(str(file)).meter_provider.readers
    theirs = reader.periodic.exporter.otlp_http

    destination = ours.destinations["metrics"]
    assert (destination.endpoint, destination.timeout) == (theirs.endpoint, theirs.timeout / 1000)
    preference = getattr(theirs.temporality_preference, "value", "cumulative")
    assert ("low_memory" if ours.observed_totals else ours.temporality) == preference
    assert not caplog.records


def test_merge_key_needs_mappings(file, caplog):
    read(file, EXPORT % "{<<: [*shared, 3]}")

    assert "otlp_http.<<.1" in caplog.text


@pytest.mark.parametrize("value", ["${TEXT:?secret}", "${TEXT-secret}", "${1secret}", "$$${a b}"])
def test_invalid_reference_disables_the_export(file, value, caplog):
    settings = read(file, EXPORT % f"{{headers: [{{name: key, value: '{value}'}}]}}")

    assert not settings.destinations
    assert "otel.yaml:12: invalid environment variable reference in meter_provider" in caplog.text
    assert "secret" not in caplog.text
