# SPDX-License-Identifier: Apache-2.0
"""Exported points have the attributes that keep their series apart in Prometheus."""

from __future__ import annotations

import pytest

from heliograph import metrics
from tests.support.collectors import FakeCollector
from tests.support.exporting import exporting, run_script

ENVIRONMENT = "deployment.environment.name"

SCRIPT = """
import prometheus_client
from opentelemetry import metrics
from heliograph import otel

otel.configure(auto_instrument=True, disabled_hooks=["instrumentations"])
prometheus_client.Counter("tasks", "Tasks", ["job"]).labels("pdf").inc()
metrics.get_meter("shop").create_counter("queries").add(1, {"instance": "pdf"})
"""


def export_tags(collector, tags, resource, **options):
    """Return the attributes with which a gauge that has these tags is exported."""
    gauge = metrics.last_value(
        "mill.load", event="mill.ran", measurement="load", tags=list(tags), **options
    )
    with exporting(collector, metrics=[gauge], resource_attributes=resource) as app:
        app.telemetry.execute("mill.ran", {"load": 1}, tags)
    [point] = collector.metric("mill.load").points
    return point.attributes


@pytest.mark.parametrize("readings", [False, True])
def test_reserved_tags_are_renamed_and_the_environment_is_added(collector, readings):
    tags = {"job": "grind", "instance": "north", "mill.job": "sift"}

    assert export_tags(collector, tags, {ENVIRONMENT: "staging"}, readings=readings) == {
        "exported_job": "grind",
        "exported_instance": "north",
        "mill.job": "sift",
        ENVIRONMENT: "staging",
    }


def test_renamed_tag_does_not_replace_another(collector):
    attributes = export_tags(collector, {"job": "grind", "exported_job": "sift"}, {})

    assert attributes == {"exported_exported_job": "grind", "exported_job": "sift"}


def test_deprecated_environment_attribute_is_exported_under_the_current_name(collector):
    assert export_tags(collector, {}, {"deployment.environment": "test"}) == {ENVIRONMENT: "test"}


@pytest.mark.parametrize("tag", [ENVIRONMENT, "deployment_environment_name"])
def test_point_keeps_its_own_environment(collector, tag):
    assert export_tags(collector, {tag: "test"}, {ENVIRONMENT: "staging"}) == {tag: "test"}


@pytest.mark.thorough
def test_libraries_points_get_the_same_labels(collector: FakeCollector) -> None:
    run_script(SCRIPT, export_to=collector, OTEL_RESOURCE_ATTRIBUTES=f"{ENVIRONMENT}=staging")

    labels = [point.attributes for metric in collector.metrics for point in metric.points]
    assert {"exported_job": "pdf", ENVIRONMENT: "staging"} in labels
    assert {"exported_instance": "pdf", ENVIRONMENT: "staging"} in labels
