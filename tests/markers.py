# SPDX-License-Identifier: Apache-2.0
"""Markers that several test modules share."""

import pytest

short_timeout = pytest.mark.flaky(
    reason="uses real sockets with a timeout under a second, which a stalled process can miss"
)
