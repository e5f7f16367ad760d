# SPDX-License-Identifier: Apache-2.0
"""The notebook example's cells, without a kernel. For Jupyter, see `host_recipes.py`."""

import pytest

from tests.docs.page_runner import read_blocks
from tests.support.exporting import run_script


@pytest.mark.thorough
def test_cells_can_be_rerun(collector):
    setup, load, _ = read_blocks("../examples/notebooks/README.md", "python")

    completed = run_script((setup + load) * 2, export_to=collector)

    assert completed.stdout == "120 rows\n" * 2
    assert [span.name for span in collector.spans] == ["analysis.load"] * 2
