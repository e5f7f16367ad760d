# SPDX-License-Identifier: Apache-2.0
"""The conformance suite passes correct reporters and fails incorrect ones."""

from __future__ import annotations

import pytest

# Imported here, because pytester unloads the modules that an in-process run imports first.
from heliograph import Telemetry, metrics
from heliograph.testing.reporters import Distribution, reported

REPORTER = """
from heliograph import metrics
from heliograph.testing.reporters import ReporterConformance, reported

class Reporter:
    def __init__(self, definitions, telemetry):
        self.aggregate = metrics.Aggregate(definitions, telemetry=telemetry)
        self.aggregate.attach()

    def read(self):
        return {read}

    def close(self):
        {close}

class TestReporter(ReporterConformance):
    def make_reporter(self, definitions, telemetry):
        return Reporter(definitions, telemetry)
"""


def run(pytester: pytest.Pytester, source: str, *options: str) -> dict[str, int]:
    pytester.makepyfile(source)
    return pytester.runpytest_inprocess("-p", "no:randomly", "-q", *options).parseoutcomes()


def reporter(read: str = "reported(self.aggregate.collect())", close: str = "") -> str:
    return REPORTER.format(read=read, close=close or "self.aggregate.detach()")


@pytest.mark.medium
def test_correct_reporter_passes(pytester: pytest.Pytester) -> None:
    # This process has already imported the plugins.
    outcomes = run(pytester, reporter(), "-Wignore::pytest.PytestAssertRewriteWarning")
    assert set(outcomes) == {"passed"}
    assert outcomes["passed"] > 100


@pytest.mark.medium
def test_order_of_tags_does_not_matter(pytester: pytest.Pytester) -> None:
    read = (
        "{name: [(dict(reversed([*tags.items()])), value) for tags, value in series] "
        "for name, series in reported(self.aggregate.collect()).items()}"
    )
    assert "failed" not in run(pytester, reporter(read), "-k", "tags")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("read", "close"),
    [
        ("{}", ""),
        ("reported(self.aggregate.collect('delta'))", ""),
        ("reported(self.aggregate.collect())", "pass"),
    ],
    ids=["reports nothing", "reports deltas", "leaks handlers"],
)
def test_incorrect_reporter_fails(pytester: pytest.Pytester, read: str, close: str) -> None:
    assert run(pytester, reporter(read, close))["failed"] > 0


def test_suite_without_make_reporter_fails(pytester: pytest.Pytester) -> None:
    source = """
        from heliograph.testing.reporters import ReporterConformance

        class TestNothing(ReporterConformance):
            pass
    """
    outcomes = run(pytester, source, "-k", "a_sum_adds_up")
    assert outcomes["failed"] == 1


def test_exponential_histogram_is_reported_without_buckets() -> None:
    telemetry = Telemetry()
    definition = metrics.histogram("a.b", buckets="exponential")
    with metrics.Aggregate([definition], telemetry=telemetry) as aggregate:
        telemetry.execute("a", {"b": 2})
    assert reported(aggregate.collect()) == {"a.b": [({}, Distribution(1, 2, 2, 2))]}
