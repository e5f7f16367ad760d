# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.partisan import vectors

DATA = Path(__file__).parents[2] / "data" / "partisan"
FILES = sorted(DATA.glob("*.jsonl"))
VECTORS = DATA / "etf_vectors.jsonl"


@pytest.fixture(autouse=True)
def restore_int_digit_limit() -> Iterator[None]:
    """Restore the limit on integer digits, which `vectors.main` removes."""
    limit = sys.get_int_max_str_digits()
    yield
    sys.set_int_max_str_digits(limit)


@pytest.mark.thorough
@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_every_recorded_term_decodes_and_round_trips(
    path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert vectors.main([str(path)]) == 0

    count = sum('"hex"' in line for line in path.read_text(encoding="utf-8").splitlines())
    assert capsys.readouterr().out == f"{count} passed, 0 failed\n"


@pytest.mark.slow
def test_mutated_vectors_fail(capsys: pytest.CaptureFixture[str]) -> None:
    assert vectors.main(["--self-test", str(VECTORS)]) == 0

    noticed, missed = capsys.readouterr().out.splitlines()[-1].split(" broken ones noticed, ")
    assert int(noticed) > 3000
    assert missed == "0 missed"


def test_failing_vector_is_reported_by_name(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "vectors.jsonl"
    lines = [
        {"name": "right", "hex": "836101", "term": "1"},
        {"name": "wrong", "hex": "836101", "term": "2"},
        {"event": "eof"},
    ]
    path.write_text("\n".join(map(json.dumps, lines)), encoding="utf-8")

    assert vectors.main([str(path)]) == 1
    assert capsys.readouterr().out == (
        f"{path}: wrong: decoded 1, expected 2\n1 passed, 1 failed\n"
    )


@pytest.mark.parametrize(
    ("hex_data", "shown"),
    [
        ("836b0003010203", "[1|...]"),
        ("836b0003010203", "[1,2,...]"),
        ("836803610161026103", "{1,...}"),
        ("836d0000000568656c6c6f", '<<"hel"...>>'),
        ("8374000000026101610261036104", "#{1 => 2,...}"),
        ("836b0003010203", "..."),
        ("8368036d00000001b66b0001616101", '{<<"\xb6">>,"a...'),
    ],
)
def test_truncated_vector_is_checked_up_to_the_truncation(hex_data: str, shown: str) -> None:
    assert vectors.check(vectors.Vector("cut", hex_data, shown)) is None
    assert vectors.check(vectors.Vector("cut", "8361ff", shown.replace("...", "9,..."))) is not None
