# SPDX-License-Identifier: Apache-2.0
"""No kind of private value reaches any output, apart from the accepted cells.

| To add | Add a row to |
| --- | --- |
| a kind of private value | `kinds._ALL_KINDS` |
| an output | `outputs.OUTPUTS` |
| a way to run the application | `runs.FACTORS`, and handle it in `application` |
| a leak that is accepted, with its reason | `expectations.ACCEPTED` |
"""

from __future__ import annotations

import pytest

from tests.privacy.expectations import ACCEPTED, routes_of
from tests.privacy.kinds import KINDS
from tests.privacy.matrix import Matrix, describe_defects
from tests.privacy.outputs import OUTPUTS
from tests.privacy.runs import select_runs

pytestmark = pytest.mark.slow
RUNS = select_runs()


@pytest.fixture(scope="module")
def matrix(tmp_path_factory: pytest.TempPathFactory) -> Matrix:
    return Matrix(tmp_path_factory.mktemp("matrix"))


@pytest.mark.parametrize("run", RUNS, ids=str)
def test_controls_arrive_and_only_the_accepted_cells_leak(run, matrix):
    cells = matrix.cells(run)

    assert cells
    assert not describe_defects(cells), "\n".join(describe_defects(cells))


def test_every_kind_output_and_accepted_leak_has_a_cell():
    cells = [
        (kind, output, run)
        for run in RUNS
        for output in OUTPUTS
        for kind in KINDS
        if run.export in output.exports and routes_of(kind, run) & output.routes
    ]

    assert {kind for kind, _, _ in cells} == set(KINDS)
    assert {output for _, output, _ in cells} == set(OUTPUTS)
    assert [row for row in ACCEPTED if not any(row.covers(*cell) for cell in cells)] == []
