# SPDX-License-Identifier: Apache-2.0
"""Every path from an event to a backend gives the same metrics, apart from listed differences.

One seeded workload runs on each path, whose OTLP export and `/metrics` are compared with a model.
Set `HELIOGRAPH_TEST_SEED` to try other workloads. `tests/otel/test_declaring.py` compares spans and
log records.
"""

from __future__ import annotations

import os
import sys
from functools import cache
from importlib.util import find_spec

import pytest

from tests.parity.differences import Difference, differences_of
from tests.parity.facts import list_mismatches
from tests.parity.model import predict
from tests.parity.paths import outputs_of, run_path
from tests.parity.workload import generate_rounds
from tests.support.processes import REPOSITORY

SEED = int(os.environ.get("HELIOGRAPH_TEST_SEED", "0"))
QUICK_PATHS = [
    "catalog",
    "catalog+shared",
    "catalog+sdk",
    "code",
    "code+shared",
    "code+sdk",
    "code+sdk+shared",
]
MEDIUM_PATHS = [
    "catalog+delta",
    "catalog+grpc",
    "catalog+buffer",
    "catalog+buffer+delta",
    "catalog+none",
    "catalog+none+shared",
    "catalog+many",
    "catalog+sdk+delta",
    "code+delta",
    "code+buffer",
    "code+none+shared",
    "code+sdk+delta",
    "typed",
    "typed+shared",
    "standalone",
    "standalone+shared",
    "standalone+sdk",
]
THOROUGH_PATHS = ["catalog+shared+workers", "code+shared+workers"]


def traits_of(path):
    return frozenset(path.split("+"))


def workload(differences):
    return generate_rounds(SEED, odd_values=Difference.ODD_VALUES_UNSPECIFIED not in differences)


@cache
def expected_facts(output, differences):
    return predict(workload(differences), output, differences)


def compare(expected, actual):
    return [
        f"round {number}: {line}"
        for number, pair in enumerate(zip(expected, actual, strict=True))
        for line in list_mismatches(*pair)
    ]


@pytest.mark.parametrize(
    "path",
    [
        *QUICK_PATHS,
        *[pytest.param(path, marks=pytest.mark.medium) for path in MEDIUM_PATHS],
        *[pytest.param(path, marks=pytest.mark.thorough) for path in THOROUGH_PATHS],
    ],
)
def test_path_gives_the_predicted_metrics(path, tmp_path):
    traits = traits_of(path)
    if "shared" in traits and sys.platform == "win32":
        pytest.skip("needs multiprocess metrics")
    if "grpc" in traits and not find_spec("grpc"):
        pytest.skip("needs grpcio")

    actual = run_path(traits, workload(differences_of(traits | {"otlp"})), tmp_path)

    mismatches = []
    for output in outputs_of(traits):
        expected = expected_facts(output, differences_of(traits | {output}))
        mismatches += [f"{output}, {line}" for line in compare(expected, actual[output])]
    assert not mismatches, "\n".join(mismatches)


@pytest.mark.medium
@pytest.mark.parametrize("difference", Difference, ids=lambda difference: difference.name)
def test_listed_difference_occurs_on_each_of_its_paths(difference):
    # The paths match the predictions, so they show a difference if it changes the prediction.
    cases = {
        (output, differences)
        for traits in map(traits_of, QUICK_PATHS + MEDIUM_PATHS + THOROUGH_PATHS)
        for output in outputs_of(traits)
        if difference in (differences := differences_of(traits | {output}))
    }

    assert cases
    for output, differences in cases:
        without_it = expected_facts(output, differences - {difference})
        has_effect = expected_facts(output, differences) != without_it
        assert has_effect, f"no effect on {output} with {sorted(item.name for item in differences)}"
    if difference.page is not None:
        assert (REPOSITORY / "docs" / difference.page.partition("#")[0]).is_file()


@pytest.mark.medium
def test_standalone_module_with_the_sdk_still_differs_for_odd_values(tmp_path):
    traits = traits_of("standalone+sdk")
    differences = differences_of(traits | {"otlp"}) - {Difference.ODD_VALUES_UNSPECIFIED}

    actual = run_path(traits, workload(differences), tmp_path)

    assert compare(expected_facts("otlp", differences), actual["otlp"])
