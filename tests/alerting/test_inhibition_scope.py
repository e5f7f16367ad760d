# SPDX-License-Identifier: Apache-2.0
"""An alert only mutes those of the same service and environment."""

import re

import yaml

from heliograph._tools.generators.prometheus import SERVICE_LABELS
from tests.support.processes import EXAMPLES

NOTIFICATIONS = EXAMPLES / "observability/notifications"


def test_inhibitions_compare_every_service_label():
    config = yaml.safe_load((NOTIFICATIONS / "alertmanager.yaml").read_text("utf-8"))

    compared = set.intersection(*(set(rule["equal"]) for rule in config["inhibit_rules"]))

    assert compared == set(SERVICE_LABELS)


def test_helper_rules_keep_every_service_label():
    rules = (NOTIFICATIONS / "rules.yaml").read_text("utf-8")
    groupings = re.findall(r"\b(?:by|on) \(([^)]+)\)", rules)

    assert set.intersection(*(set(labels.split(", ")) for labels in groupings)) == set(
        SERVICE_LABELS
    )
