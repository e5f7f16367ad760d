# SPDX-License-Identifier: Apache-2.0
"""Keeps the handwritten device rules in step with the generated ones.

After editing a condition or the generator, run `python -m tests.tools.generators.device_rules`.
"""

import re
import textwrap

from heliograph._tools.generators.silence import SilenceClause, recording_rule
from tests.support.processes import REPOSITORY

DEVICE_RULES = REPOSITORY / "catalogs" / "devices" / "alerts.yaml"

_INDENT = " " * 6
_RULE = re.compile(
    r"- alert: (?P<name>\w+)\n(?: +#.*\n)* +expr: \|-\n"
    r"(?P<query>(?: {6}.*\n)+) +for: "
)
_CLAUSE = re.compile(r"\nor max by \((?P<labels>.*?)\) \((?P<series>.*)\)")
_RECORDING_RULE = re.compile(r"- record: .*\n +expr: \|-\n(?P<query>(?: {6}.*\n)+)")


def extend_with_all_labels(clause, condition):
    """Return the same as `clause.extend`, for a condition that has labels other than its tags."""
    labels, series = _CLAUSE.fullmatch(clause.extend("")).groups()
    recorded = f"max without (own_cluster) ({series})"
    return f"{condition}\nor on ({labels}) topk by ({labels}) (1, {recorded})"


def with_current_clauses(text):
    """Return the rule file with a new clause after each condition."""

    def replace_clause(rule):
        condition = textwrap.dedent(rule["query"]).partition("\nor on (")[0].strip()
        tags = ("gateway_device_name", "gateway_device_mapping")
        if "gateway_device_status" in condition:
            tags += ("gateway_device_state",)
        clause = SilenceClause("devices", rule["name"], tags)
        query = textwrap.indent(extend_with_all_labels(clause, condition), _INDENT)
        return rule[0].replace(rule["query"], query + "\n")

    updated, count = _RULE.subn(replace_clause, text)
    assert count == text.count("- alert:"), "each `expr` must be a `|-` block, followed by `for`"
    query = textwrap.indent(recording_rule("devices")["expr"], _INDENT)
    return updated.replace(_RECORDING_RULE.search(updated)["query"], query + "\n")


if __name__ == "__main__":
    DEVICE_RULES.write_text(with_current_clauses(DEVICE_RULES.read_text("utf-8")), "utf-8")
