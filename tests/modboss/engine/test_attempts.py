# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import asyncio

import pytest

from heliograph.modboss._engine.attempts import run_without_loop


def test_non_suspending_coroutine_runs_without_a_loop():
    async def read():
        return 7

    assert run_without_loop(read()) == 7


def test_suspending_coroutine_is_rejected():
    with pytest.raises(RuntimeError, match="requires a running event loop"):
        run_without_loop(asyncio.sleep(0))
