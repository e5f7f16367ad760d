# SPDX-License-Identifier: Apache-2.0
"""The zeros that an idle service serves fire no generated rule, and its first event counts once."""

import json
from contextlib import suppress

import pytest

from heliograph.catalog import Catalog, load_text
from tests.support.exporting import exporting
from tests.support.scraping import scrape
from tests.tools.generators.support import expect_fired

pytestmark = pytest.mark.thorough

DURATION = {"measurement": "duration", "unit": "s"}
INSTRUMENTS = {
    "counter": {"instrument": "counter"},
    "sum": {"instrument": "sum", **DURATION},
    "summary": {"instrument": "summary", **DURATION},
    "histogram": {"instrument": "histogram", "buckets": [1, 5], **DURATION},
    "signed": {"instrument": "histogram", "buckets": [-1, 0, 5], **DURATION},
}
ALERTS = {
    "any": {"above": 0, "for": "0s"},
    "several": {"above": 1, "for": "0s"},
    "negative": {"above": -1},
    "few": {"below": 1},
    "errors": {"when": "failing", "above": 0.05},
    "work": {"when": "stalled"},
}


def mill(alerts=ALERTS, instruments=INSTRUMENTS):
    """Return a catalog that has each alert on each instrument, with and without a tag."""
    metrics = {}
    for instrument in instruments:
        for name in alerts:
            alert = ALERTS[name]
            options = INSTRUMENTS[instrument]
            if "buckets" in options and "when" not in alert:
                alert = alert | {"quantile": 0.5}
            metric = {"brief": "Sacks", "event": "mill.grind", "alert": alert, **options}
            tags = ["error.type"] if name == "errors" else []
            metrics[f"mill.{instrument}.{name}.all"] = metric | {"tags": tags}
            metrics[f"mill.{instrument}.{name}.each"] = metric | {"tags": ["grain", *tags]}
    catalog = {"catalog": "mill", "version": "1.0.0", "brief": "A mill", "metrics": metrics}
    catalog["fields"] = {"grain": {"type": "string", "brief": "Grain", "values": ["rye", "oats"]}}
    catalog["spans"] = {"mill.grind": {"brief": "A sack is ground", "metadata": ["grain"]}}
    return load_text(json.dumps(catalog))


def scrape_after(collector, document, *, successes=0, failures=0):
    """Return the scrape of a new process that has had these events."""
    with exporting(collector, Catalog([document])) as app:
        for fails in successes * [False] + failures * [True]:
            with suppress(OSError), app.telemetry.span("mill.grind", {"grain": "rye"}):
                if fails:
                    raise OSError
        return {series: str(value) for series, value in scrape("mill_").items()}


def test_idle_service_fires_no_rule_even_if_it_restarts_or_stops(collector, promtool):
    document = mill()
    idle = scrape_after(collector, document)
    assert set(map(float, idle.values())) == {0}

    scrapes = 20 * [idle] + 7 * [{}] + 15 * [idle]
    promtool.test_queries([document], scrapes, [expect_fired(at="60m")])


def test_first_event_counts_once(collector, promtool):
    document = mill(["any", "several"], ["counter", "histogram"])
    scrapes = 10 * [scrape_after(collector, document)]
    scrapes += 10 * [scrape_after(collector, document, successes=1)]
    expected = [
        f"Mill{instrument}Any{tags}High"
        for instrument in ("Counter", "Histogram")
        for tags in ("All", "Each")
    ]

    checks = [expect_fired(at="9m"), *(expect_fired(*expected, at=at) for at in ("10m", "19m"))]
    promtool.test_queries([document], scrapes, checks)


@pytest.mark.parametrize(("successes", "fires"), [(98, False), (0, True)])
def test_zero_after_a_restart_does_not_change_the_error_ratio(
    collector, promtool, successes, fires
):
    document = mill(["errors"], ["counter", "signed"])
    idle = scrape_after(collector, document)
    busy = scrape_after(collector, document, successes=successes, failures=2)
    names = [
        f"Mill{instrument}Errors{tags}Failing"
        for instrument in ("Counter", "Signed")
        for tags in ("All", "Each")
    ]

    expected = names if fires else []
    scrapes = 2 * [idle] + 3 * [busy] + 35 * [idle]
    promtool.test_queries([document], scrapes, [expect_fired(*expected, at="39m")])
