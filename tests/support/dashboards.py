# SPDX-License-Identifier: Apache-2.0
"""Builds the queries that Grafana would send for a generated dashboard."""

import json

from heliograph.catalog.outputs import grafana


def expand_variables(expression, window_s):
    """Substitute Grafana's variables, with all jobs selected."""
    expression = expression.replace("$__rate_interval_ms", str(window_s * 1000))
    return expression.replace("$__rate_interval", f"{window_s}s").replace("$job", ".*")


def panel_query(document, metric, window_s):
    """Return the first query of a metric's panel, which is the median for a histogram."""
    panels = json.loads(grafana.render(document))["panels"]
    [panel] = [panel for panel in panels if panel.get("description", "").startswith(f"`{metric}`")]
    return expand_variables(panel["targets"][0]["expr"], window_s)
