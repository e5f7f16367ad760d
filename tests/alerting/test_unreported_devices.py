# SPDX-License-Identifier: Apache-2.0
"""A dead gateway fires an alert for the devices that no other gateway has taken over."""

import pytest
import yaml

from tests.alerting.alertmanager import EXAMPLE
from tests.alerting.prometheus import firing_alerts

pytestmark = pytest.mark.thorough

ALERT = "GatewayDeviceUnreported"
END = 80


@pytest.fixture
def rule_file(tmp_path):
    [group] = yaml.safe_load((EXAMPLE.parent / "alerts/gateway.yaml").read_text())["groups"]
    [rule] = [rule for rule in group["rules"] if rule.get("alert") == ALERT]
    path = tmp_path / "rules.yaml"
    path.write_text(yaml.safe_dump({"groups": [{"name": "gateway", "rules": [rule]}]}))
    return path


def gateway(name, alive=(0, END), **devices):
    """Return a pushing gateway's series. Each period is a first and a last minute."""

    def values(first, last):
        return " ".join("0" if first <= minute <= last else "_" for minute in range(END + 1))

    labels = f'job="gateway", instance="{name}"'
    series = [{"series": f"gateway_living_count{{{labels}}}", "values": values(*alive)}]
    for device, period in devices.items():
        for group in ("fast", "slow"):
            tags = f'gateway_device_name="{device}", gateway_device_group="{group}"'
            selector = f"gateway_device_failing{{{labels}, {tags}}}"
            series.append({"series": selector, "values": values(*period)})
    return series


@pytest.mark.parametrize("other_device", ["boiler", "meter"], ids=["other name", "same name"])
def test_dead_independent_gateway_fires_once_per_device(promtool, rule_file, other_device):
    series = gateway("north", **{other_device: (0, END)})
    series += gateway("south", (0, 30), meter=(0, 30))

    alerts = firing_alerts(promtool, [rule_file], series, [35, 42, END], 60)

    assert [alert.minute for alert in alerts] == [42, END]
    assert alerts[0].annotations["subject"] == "device=meter gateway=south service=gateway"


def test_alert_ends_when_a_replacement_polls_the_device(promtool, rule_file):
    series = gateway("north", boiler=(0, END)) + gateway("south", (0, 30), meter=(0, 30))
    series += gateway("spare", (50, END), meter=(50, END))

    alerts = firing_alerts(promtool, [rule_file], series, [49, 50, END], 60)

    assert [alert.minute for alert in alerts] == [49]


HARMLESS = {
    "failover": gateway("a", (0, 30), meter=(0, 30)) + gateway("b", meter=(31, END)),
    "restart under a new name": gateway("a", (0, 30), meter=(0, 30))
    + gateway("b", (32, END), meter=(32, END)),
    "removed device": gateway("a", meter=(0, 30)),
    "removed after a failover": gateway("a", (0, 20), meter=(0, 20)) + gateway("b", meter=(21, 40)),
    "healed partition": gateway("a", meter=(0, END)) + gateway("b", meter=(10, 40)),
    "dead standby": gateway("a", meter=(0, END)) + gateway("b", (0, 30)),
    "silent service, which has its own alert": gateway("a", (0, 30), meter=(0, 30)),
}


@pytest.mark.parametrize("situation", HARMLESS)
def test_other_changes_fire_nothing(promtool, rule_file, situation):
    assert firing_alerts(promtool, [rule_file], HARMLESS[situation], range(20, END), 60) == []
