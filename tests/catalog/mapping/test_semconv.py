# SPDX-License-Identifier: Apache-2.0
"""The bundled list of names that the semantic conventions define."""

from __future__ import annotations

import importlib
import inspect
import pkgutil
import re

import pytest

from heliograph.catalog._inference.naming import catalog_name
from heliograph.catalog._mapping import semconv


def test_conventions_record_their_source_and_version() -> None:
    conventions = semconv.load()

    assert conventions.source == "https://github.com/open-telemetry/semantic-conventions"
    assert conventions.version.count(".") == 2


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("server.address", "string"),
        ("server.port", "int"),
        ("http.request.header", "string[]"),
        ("http.request.header.accept", "string[]"),
        ("container.label.com.docker.compose.project", "string"),
        ("messaging.system.name", "string"),
        ("rpc.status_code", "string"),
        ("kafka.offset", "int"),
        ("rpc.response.trailer.grpc-status", "string[]"),
        ("server.address.city", None),
        ("server.rack", None),
        ("server", None),
    ],
)
def test_attribute_type_is_looked_up_by_name(name: str, expected: str | None) -> None:
    assert semconv.load().attribute_type(name) == expected


@pytest.mark.parametrize("namespace", ["server", "http", "otel", "hw", "network", "telemetry"])
def test_namespaces_are_first_segments(namespace: str) -> None:
    assert namespace in semconv.load().namespaces


@pytest.mark.parametrize("namespace", ["kafka", "rabbitmq", "rocketmq"])
def test_newer_namespaces_do_not_rename_undeclared_events(namespace: str) -> None:
    assert catalog_name(namespace, ()) == namespace


@pytest.mark.parametrize("package", ["attributes", "_incubating.attributes"])
def test_every_name_of_the_installed_conventions_is_known(package: str) -> None:
    parent = importlib.import_module(f"opentelemetry.semconv.{package}")
    names = {
        value
        for found in pkgutil.iter_modules(parent.__path__)
        for name, value in vars(importlib.import_module(f"{parent.__name__}.{found.name}")).items()
        if name.isupper() and isinstance(value, str)
    }

    unknown = {name for name in names if semconv.load().attribute_type(name) is None}

    assert unknown == set()


def deprecation_notes(package: str) -> dict[str, str]:
    """Return the installed conventions' note for each deprecated attribute or metric."""
    parent = importlib.import_module(f"opentelemetry.semconv._incubating.{package}")
    notes = {}
    for module in pkgutil.iter_modules(parent.__path__):
        source = inspect.getsource(importlib.import_module(f"{parent.__name__}.{module.name}"))
        notes.update(re.findall(r'"([\w.]+)"\s*\)?\n"""\nDeprecated: (.*)', source))
    return notes


@pytest.mark.parametrize("package", ["attributes", "metrics"])
def test_names_that_only_moved_to_another_repository_are_not_deprecated(package: str) -> None:
    notes = deprecation_notes(package)
    moved = {name for name, note in notes.items() if note.startswith("Moved to")}

    assert moved
    assert moved.isdisjoint(getattr(semconv.load(), f"deprecated_{package}"))


def test_attribute_that_was_renamed_before_it_moved_has_its_replacement() -> None:
    replacements = {
        name: match[1]
        for name, note in deprecation_notes("attributes").items()
        if (match := re.match(r"Replaced by `(.+?)`, which has moved", note))
    }

    assert replacements["gen_ai.system"] == "gen_ai.provider.name"
    assert replacements.items() <= semconv.load().deprecated_attributes.items()
