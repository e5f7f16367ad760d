# SPDX-License-Identifier: Apache-2.0
"""Builds the queries that Grafana would send for a generated dashboard, and reads its tables."""

import json
import re
from collections import defaultdict
from typing import NamedTuple

from heliograph._tools.generators import grafana


class Row(NamedTuple):
    state: str
    cells: dict
    score: float

    def __str__(self):
        return " | ".join([self.state, *map(str, self.cells.values())])


def expand_variables(expression, window_s=240, **filters):
    """Substitute Grafana's variables. A filter that isn't specified is set to All."""
    expression = expression.replace("$__rate_interval_ms", str(window_s * 1000))
    expression = re.sub(r"\$__(rate_)?interval", f"{window_s}s", expression)
    return re.sub(r"\$([a-z]\w*)", lambda match: filters.get(match[1], ".*"), expression)


def overview_panels(document):
    """Return the panels of the first screen by title."""
    panels = json.loads(grafana.render(document))["panels"]
    return {panel["title"]: panel for panel in panels if panel["type"] != "row"}


def detail_panels(document):
    """Return the panels in the collapsed rows."""
    rows = json.loads(grafana.render(document))["panels"]
    return [panel for row in rows for panel in row.get("panels", ())]


def detail_targets(document):
    return [target for panel in detail_panels(document) for target in panel["targets"]]


def metric_panel(document, metric):
    panels = detail_panels(document)
    return next(panel for panel in panels if panel["description"].startswith(f"`{metric}`"))


def panel_query(document, metric, window_s):
    """Return the first query of a metric's panel, which is the median for a histogram."""
    return expand_variables(metric_panel(document, metric)["targets"][0]["expr"], window_s)


def tables(document):
    """Return the table of problems, followed by those of the jobs and the subjects, if any."""
    return [panel for panel in overview_panels(document).values() if panel["type"] == "table"]


def count_rows(stat, table, results):
    """Return the number that a panel shows for the results of the table that it summarizes."""
    assert [target["panelId"] for target in stat["targets"]] == [table["id"]]
    *sum_steps, row_filter = stat["transformations"]
    assert sum_steps == table["transformations"][: len(sum_steps)]
    [condition] = row_filter["options"]["filters"]
    assert (condition["fieldName"], condition["config"]["id"]) == ("State", "equal")
    is_included = row_filter["options"]["type"] == "include"
    return sum(
        (row.score == condition["config"]["options"]["value"]) == is_included
        for row in read_table(table, results)
    )


def query_table(table, run_query, **filters):
    """Run a table's queries, and return their results by ID."""
    return {
        target["refId"]: run_query(expand_variables(target["expr"], **filters))
        for target in table["targets"]
    }


def read_table(table, results):
    """Return the rows that Grafana shows for these results, following the table's settings."""
    merged = defaultdict(dict)
    for ref_id, result in results.items():
        for labels, value in result:
            row = merged[frozenset(labels.items())]
            row |= {name: " ".join(text.split()) for name, text in labels.items()}
            row[f"Value #{ref_id}"] = value
    label_sets = {frozenset(dict(labels)) for labels in merged}
    assert len(label_sets) <= 1, "Grafana would only join on the common labels"

    steps = {step["id"]: step["options"] for step in table["transformations"]}
    assert steps["calculateField"]["reduce"]["reducer"] == "sum"
    for row in merged.values():
        row["State"] = sum(
            row.get(name, 0) for name in steps["calculateField"]["reduce"]["include"]
        )
    columns = {
        override["matcher"]["options"]: {
            item["id"]: item["value"] for item in override["properties"]
        }
        for override in table["fieldConfig"]["overrides"]
    }
    ranges = [mapping["options"] for mapping in columns.pop("State")["mappings"]]
    [order] = steps["sortBy"]["sort"]
    return [
        Row(
            next(item["result"]["text"] for item in ranges if row["State"] >= item["from"]),
            {column.get("displayName", name): row.get(name) for name, column in columns.items()},
            row["State"],
        )
        for row in sorted(
            merged.values(), key=lambda row: row[order["field"]], reverse=order["desc"]
        )
    ]
