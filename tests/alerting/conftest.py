# SPDX-License-Identifier: Apache-2.0
"""The external tools that several of these tests run."""

import pytest


@pytest.fixture
def alertmanager(foreign_tool):
    return foreign_tool("prometheus-alertmanager", "prometheus-alertmanager")


@pytest.fixture
def promtool(foreign_tool):
    return foreign_tool("promtool", "prometheus")
