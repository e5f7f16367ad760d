# SPDX-License-Identifier: Apache-2.0
"""The baseline of known findings."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph.apps.collect._conformance.expected import of_documents
from heliograph.apps.collect._conformance.findings import (
    MAX_FINDINGS,
    read_baseline,
    write_baseline,
)
from heliograph.apps.collect._conformance.report import conclude
from heliograph.apps.collect._conformance.validator import Validator
from heliograph.catalog import load_text
from tests.support.conformance_samples import ORDER_ATTRIBUTES, SHOP_CATALOG, span_batch


def test_baseline_round_trips_and_ignores_comments(tmp_path: Path) -> None:
    validator = Validator(of_documents([load_text(SHOP_CATALOG, "shop.yaml")]))
    validator.add(span_batch("a name\nof two lines"))
    validator.add(span_batch("shop.checkout", ORDER_ATTRIBUTES | {"shop.coupon": "X"}))
    file = tmp_path / "known.txt"
    assert read_baseline(file) is None

    write_baseline(file, validator.findings.all())
    with file.open("a", encoding="utf-8") as stream:
        stream.write("\n# fixed soon\nmissing_span span gone\n")
    file.write_text(
        file.read_text("utf-8"), "utf-8-sig"
    )  # with a BOM, as some Windows editors save it
    outcome = conclude(validator, strict=True, known=read_baseline(file) or ())

    assert (outcome.result, outcome.findings, len(outcome.baselined)) == ("passed", (), 2)
    assert outcome.stale_baseline == ("missing_span span gone",)


@pytest.mark.parametrize(
    ("content", "problem"),
    [(b"M\xfchle", "save the file as UTF-8"), (b"x" * 5_000_000, "MiB limit")],
    ids=["code page", "large"],
)
def test_binary_or_oversized_baseline_is_rejected(
    tmp_path: Path, content: bytes, problem: str
) -> None:
    file = tmp_path / "known.txt"
    file.write_bytes(content)

    with pytest.raises(ValueError, match=problem):
        read_baseline(file)


def validator_with_spans(*names: str) -> Validator:
    validator = Validator(of_documents([load_text(SHOP_CATALOG, "shop.yaml")]))
    for name in names:
        validator.add(span_batch(name, ORDER_ATTRIBUTES))
    return validator


@pytest.mark.parametrize(
    ("spans", "options"),
    [
        ([], {}),
        (["shop.checkout"], {"run_errors": ["crashed"]}),
        (["shop.checkout"], {"filtered": True}),
    ],
    ids=["nothing arrived", "the command failed", "only some names"],
)
def test_partial_run_reports_no_stale_lines(spans, options) -> None:
    outcome = conclude(validator_with_spans(*spans), known=["missing_span span old"], **options)

    assert outcome.stale_baseline == ()


def test_coverage_lines_are_only_stale_if_coverage_is_checked() -> None:
    validator = validator_with_spans("shop.checkout")
    line = "never_came span shop.checkout"

    assert conclude(validator, known=[line]).stale_baseline == ()
    assert conclude(validator, known=[line], coverage=True).stale_baseline == (line,)


@pytest.mark.medium
def test_full_baseline_does_not_hide_findings_beyond_the_limit() -> None:
    validator = validator_with_spans()
    for number in range(MAX_FINDINGS + 1):
        validator.add(span_batch("shop.checkout", ORDER_ATTRIBUTES | {f"shop.extra{number}": "x"}))

    outcome = conclude(validator, known={finding.key for finding in validator.findings.all()})

    assert (outcome.result, outcome.is_complete) == ("failed", False)
    assert "--only" in outcome.run_errors[0]


def test_baseline_matches_a_name_with_another_id():
    [earlier] = validator_with_spans("order 17", "order 18").findings.all()

    outcome = conclude(validator_with_spans("order 18", "order 17"), known=[earlier.key])

    assert (outcome.result, outcome.stale_baseline) == ("passed", ())


def test_baseline_matches_a_sensitive_attribute_on_a_name_with_another_id():
    earlier = validator_with_spans()
    for number in (17, 18):
        earlier.add(span_batch(f"order {number}", {"db1.password": "x"}))
    known = [finding.key for finding in earlier.findings.all()]
    later = validator_with_spans()
    later.add(span_batch("order 19", {"db1.password": "x", "db2.password": "x"}))

    outcome = conclude(later, known=known)

    assert len(known) == 2
    assert [finding.detail for finding in outcome.findings] == ["db2.password"]
    assert outcome.stale_baseline == ()
