# SPDX-License-Identifier: Apache-2.0
"""Evaluates alerting rules minute by minute in a real database, without waiting.

promtool has all samples from the start, so it can't show data that arrives late. vmalert's replay
evaluates a whole range at once, so a rule can't read its own previous result.
"""

from collections import defaultdict

from heliograph.catalog.units import seconds
from tests.support.metric_stores import STALE


def _add_labels(labels, extra_labels):
    """Add labels as vmalert does, which keeps a conflicting value under another name."""
    conflicts = {
        f"exported_{name}": labels[name]
        for name, value in extra_labels.items()
        if labels.get(name, value) != value
    }
    return labels | conflicts | extra_labels


class RuleEvaluator:
    """Holds the state of the alerts, and writes it to the series `ALERTS`."""

    def __init__(self, store, rules, external_labels):
        self._store = store
        self._rules = rules
        self._external_labels = external_labels
        self._active_since = {}
        self._written = set()

    def evaluate(self, minute):
        """Return the labels of the firing alerts."""
        active_since = {}
        states = set()
        for rule in self._rules:
            extra_labels = self._external_labels | rule["labels"] | {"alertname": rule["alert"]}
            for labels, _ in self._store.query(rule["expr"], minute):
                alert = frozenset(_add_labels(labels, extra_labels).items())
                assert alert not in active_since, f"the rule returns {dict(alert)} twice"
                active_since[alert] = self._active_since.get(alert, minute)
                has_held = (minute - active_since[alert]) * 60 >= seconds(rule["for"])
                states.add(alert | {("alertstate", "firing" if has_held else "pending")})

        samples = defaultdict(lambda: STALE, dict.fromkeys(states, 1))
        self._store.write(
            (dict(state, __name__="ALERTS"), {minute: samples[state]})
            for state in states | self._written
        )
        self._active_since = active_since
        self._written = states
        return [dict(state) for state in states if ("alertstate", "firing") in state]
