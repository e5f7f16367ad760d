# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import pytest

from tests.partisan.wire import fuzz


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_mutated_frames_decode_or_raise_decode_error(seed: int) -> None:
    counts = fuzz.run(25_000, seed)

    assert counts["decoded"] > 1_000
    assert counts["rejected"] > 10_000


def test_main_prints_a_summary(capsys: pytest.CaptureFixture[str]) -> None:
    assert fuzz.main(["--cases", "200", "--seed", "7"]) == 0
    assert capsys.readouterr().out.startswith("200 cases, seed 7: ")
