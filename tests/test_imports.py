# SPDX-License-Identifier: Apache-2.0
"""What an import loads. Its time varies with the machine; its modules do not."""

from __future__ import annotations

import sys

import pytest

from tests.support.processes import run_python

# Whatever is slow to import, and needed by some parts only.
HEAVY = {
    "anyio",
    "asyncio",
    "dataclasses",
    "google",
    "grpc",
    "h11",
    "opentelemetry",
    "pymodbus",
    "requests",
    "ssl",
    "typing",
    "yaml",
}


def loaded(code: str) -> set[str]:
    """The modules that a new interpreter has loaded after this code, and had not before."""
    program = f"import sys; before = set(sys.modules); {code}; print(*set(sys.modules) - before)"
    # Without `site`, which loads what the environment's packages ask for.
    paths = [each for each in sys.path if each]
    output = run_python("-S", "-c", f"import sys; sys.path[:] = {paths!r}; {program}")
    return set(output.split())


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("code", "heavy"),
    [
        ("import heliograph", set()),
        ("import heliograph.modboss", {"typing"}),
        ("from heliograph.modboss import Tcp", {"dataclasses", "ssl", "typing"}),
        ("from heliograph.modboss import Schema", {"dataclasses", "typing"}),
        (
            "from heliograph.modboss import Device, Polling",
            {"asyncio", "dataclasses", "ssl", "typing"},
        ),
        ("import heliograph.partisan", {"anyio", "asyncio", "dataclasses", "ssl", "typing"}),
        ("import heliograph.otel", {"dataclasses", "opentelemetry", "typing"}),
        ("import heliograph.cli.root", {"dataclasses", "typing"}),
    ],
)
def test_an_import_loads_no_more_than_it_needs(code, heavy):
    assert loaded(code) & HEAVY == heavy


def test_a_transport_is_imported_without_what_reads_devices():
    own = {each for each in loaded("from heliograph.modboss import Tcp") if "modboss." in each}

    assert own == {"heliograph.modboss.timing", "heliograph.modboss.transports"}


@pytest.mark.medium
def test_a_gateway_loads_the_models_of_sunspec_only_for_those_devices():
    assert not {each for each in loaded("import heliograph.apps.gateway") if "sunspec" in each}
