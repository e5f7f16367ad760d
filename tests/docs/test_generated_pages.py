# SPDX-License-Identifier: Apache-2.0
"""The reference pages that are generated from the source are complete and up to date."""

from __future__ import annotations

import inspect
import re

import pytest

from heliograph import otel
from scripts.reference_pages import RENDERERS, render_configure_arguments
from tests.support.processes import REPOSITORY


@pytest.mark.medium
@pytest.mark.parametrize("page", RENDERERS)
def test_page_is_up_to_date(page):
    assert (REPOSITORY / page).read_text("utf-8") == RENDERERS[page](), "run make generated"


def test_every_argument_of_configure_has_a_row():
    rows = re.findall(r"(?m)^\| `(\w+)` \|", render_configure_arguments())

    assert rows == list(inspect.signature(otel.configure).parameters)
