# SPDX-License-Identifier: Apache-2.0
"""The file of known findings."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph.apps.verdict.expected import of_documents
from heliograph.apps.verdict.findings import read_baseline, write_baseline
from heliograph.apps.verdict.report import conclude
from heliograph.apps.verdict.validator import Validator
from heliograph.catalog import load_text
from tests.support.conformance_samples import ORDER_ATTRIBUTES, SHOP_CATALOG, span_batch


def test_baseline_round_trips_and_ignores_comments(tmp_path: Path) -> None:
    judge = Validator(of_documents([load_text(SHOP_CATALOG, "shop.yaml")]))
    judge.add(span_batch("a name\nof two lines"))
    judge.add(span_batch("shop.checkout", ORDER_ATTRIBUTES | {"shop.coupon": "X"}))
    file = tmp_path / "known.txt"
    assert read_baseline(file) is None

    write_baseline(file, judge.findings.all())
    with file.open("a", encoding="utf-8") as more:
        more.write("\n# fixed soon\nmissing_span span gone\n")
    file.write_text(file.read_text("utf-8"), "utf-8-sig")  # as editors of Windows save it
    made = conclude(judge, strict=True, known=read_baseline(file) or ())

    assert (made.result, made.findings, len(made.known)) == ("passed", (), 2)
    assert made.stale_baseline == ("missing_span span gone",)


@pytest.mark.parametrize(
    ("content", "problem"),
    [(b"\xff\xfe\x00", "not valid UTF-8"), (b"x" * 1_000_001, "characters")],
)
def test_another_file_is_refused(tmp_path: Path, content: bytes, problem: str) -> None:
    file = tmp_path / "known.txt"
    file.write_bytes(content)

    with pytest.raises(ValueError, match=problem):
        read_baseline(file)
