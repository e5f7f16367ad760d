# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the tests of `heliograph.modboss`."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest

from heliograph.modboss.virtual import VirtualDevice
from tests.support.timeouts import WAIT_TIMEOUT_S

# On a busy machine a request may take longer than the default timeout of ten seconds.
for wait in (VirtualDevice.wait_for_requests, VirtualDevice.await_requests):
    (wait.__kwdefaults__ or {})["timeout"] = WAIT_TIMEOUT_S


@pytest.fixture
def quiet_pymodbus() -> Iterator[None]:
    """Keep pymodbus from logging the errors that a test provokes."""
    logger = logging.getLogger("pymodbus")
    previous_level = logger.level
    logger.setLevel(logging.CRITICAL)
    yield
    logger.setLevel(previous_level)
