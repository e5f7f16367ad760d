# SPDX-License-Identifier: Apache-2.0
"""The assignment of devices to gateways: rendezvous hashing, handover and differing files."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.apps.gateway._cluster.device_assignment import (
    DeviceIdentity,
    Sharing,
    assigned_devices,
    differing_devices,
    owner,
    weight,
)

DEVICES = [f"device-{number}" for number in range(300)]
GATEWAYS = ("g1@a", "g2@b", "g3@c")

names = st.text(st.characters(exclude_characters="\0", codec="utf-8"), min_size=1, max_size=8)
fleets = st.sets(names, min_size=1, max_size=8)


@pytest.mark.medium
@given(names, fleets)
def test_owner_is_independent_of_the_order_of_gateways(device: str, gateways: set[str]) -> None:
    assert owner(device, sorted(gateways)) == owner(device, sorted(gateways, reverse=True))


@pytest.mark.medium
@given(st.lists(names, max_size=20), fleets, names)
def test_removing_a_gateway_moves_only_its_devices(
    devices: list[str], gateways: set[str], removed: str
) -> None:
    all_gateways = gateways | {removed}
    for device in devices:
        before = owner(device, all_gateways)
        if before != removed:
            assert owner(device, gateways - {removed}) == before


def test_owner_is_none_without_gateways() -> None:
    assert owner("boiler-1", []) is None


def test_devices_are_distributed_evenly() -> None:
    counts = Counter(owner(device, GATEWAYS) for device in DEVICES)

    assert set(counts) == set(GATEWAYS)
    assert all(70 <= count <= 130 for count in counts.values())


def test_weights_are_the_same_in_every_version_and_process() -> None:
    # Gateways of different versions must agree during a rolling upgrade.
    assert weight("boiler-1", "g1@127.0.0.1") == 0x9B351F29AE84CB06


def same_files(devices: list[str]) -> dict[str, dict[str, DeviceIdentity]]:
    """Return each gateway's file, in which every device has its own address."""
    file = {name: DeviceIdentity(name, name) for name in devices}
    return dict.fromkeys(GATEWAYS, file)


def test_devices_are_released_immediately_and_taken_after_a_delay() -> None:
    sharing = Sharing("g1@a", takeover_delay=500)
    assert sharing.see(same_files(DEVICES), [], 0) == frozenset()
    assert sharing.due == 500
    assert sharing.take(499) == frozenset()
    assert sharing.take(500) == frozenset(DEVICES)
    assert sharing.take(501) == frozenset()

    lost = sharing.see(same_files(DEVICES), ["g2@b", "g3@c"], 1000)

    assert lost == {name for name in DEVICES if owner(name, GATEWAYS) != "g1@a"}
    assert sharing.mine == frozenset(DEVICES) - lost
    assert not sharing.due

    assert sharing.see(same_files(DEVICES), ["g2@b"], 2000) == frozenset()
    assert sharing.take(2500) == {
        name
        for name in DEVICES
        if owner(name, GATEWAYS) == "g3@c" and owner(name, GATEWAYS[:2]) == "g1@a"
    }


def test_membership_change_restarts_the_takeover_delay() -> None:
    sharing = Sharing("g1@a", takeover_delay=500)
    sharing.see(same_files(DEVICES), ["g2@b"], 0)
    sharing.see(same_files(DEVICES), ["g2@b", "g3@c"], 400)

    assert sharing.take(899) == frozenset()
    assert sharing.take(900) == {name for name in DEVICES if owner(name, GATEWAYS) == "g1@a"}


def test_takeover_waits_for_the_release_until_a_timeout() -> None:
    sharing = Sharing("g1@a", 500)
    sharing.see(same_files(["a", "b", "c"]), [], 0)
    assert sharing.take(500, {"b", "c", "z"}) == {"a"}
    assert sharing.take(600, {"b"}) == {"c"}
    assert sharing.due is not None
    # The message about the release may have been lost.
    assert sharing.take(sharing.due, {"b"}) == {"b"}
    assert (sharing.due, sharing.mine) == (None, {"a", "b", "c"})


@pytest.mark.thorough
@given(
    st.lists(st.tuples(st.sampled_from(GATEWAYS), st.sets(st.sampled_from(GATEWAYS))), max_size=12)
)
def test_gateways_with_the_same_view_poll_every_device_once(
    steps: list[tuple[str, set[str]]],
) -> None:
    """The order of membership updates doesn't matter if all arrive within the takeover delay."""
    fleet = {name: Sharing(name, takeover_delay=10) for name in GATEWAYS}
    now = 0
    for name, _ in steps:
        now += 1
        fleet[name].see(same_files(DEVICES[:20]), set(GATEWAYS) - {name}, now)
    for name in GATEWAYS:  # the last updates arrive within the takeover delay
        fleet[name].see(same_files(DEVICES[:20]), set(GATEWAYS) - {name}, now + 5)
    for name in GATEWAYS:
        fleet[name].take(now + 15)

    polled = [device for sharing in fleet.values() for device in sharing.mine]
    assert sorted(polled) == sorted(DEVICES[:20])


def test_dropped_device_is_taken_again() -> None:
    sharing = Sharing("g1@a", takeover_delay=0)
    sharing.see(same_files(["a", "b"]), [], 0)
    sharing.take(0)

    assert sharing.drop(["b", "c"]) == {"b"}

    assert sharing.see(same_files(["a", "b"]), [], 1) == frozenset()
    assert sharing.take(1) == {"b"}


def shares(files: dict, living: set) -> dict:
    """Return the live gateways that poll each device, by device name."""
    polled = {gateway: assigned_devices(gateway, living, files) for gateway in living}
    devices = sorted({name for file in files.values() for name in file})
    return {
        name: [gateway for gateway in sorted(living) if name in polled[gateway]] for name in devices
    }


# A dozen units behind one serial server, and some devices at separate addresses.
PLANT = {f"room-{unit}": DeviceIdentity("server", f"unit {unit}") for unit in range(12)} | {
    f"meter-{number}": DeviceIdentity(f"place {number}", f"meter {number}") for number in range(20)
}


def test_units_at_one_address_fail_over_together() -> None:
    files = dict.fromkeys(GATEWAYS, PLANT)
    living = set(GATEWAYS)
    seen = set()
    while living:
        pollers = shares(files, living)
        assert all(len(gateways) == 1 for gateways in pollers.values())
        [together] = {pollers[name][0] for name in PLANT if name.startswith("room")}
        living.discard(together)
        seen.add(together)
    assert seen == set(GATEWAYS)


def test_devices_at_separate_addresses_are_assigned_by_name() -> None:
    meters = {name: device for name, device in PLANT.items() if name.startswith("meter")}
    pollers = shares(dict.fromkeys(GATEWAYS, meters), set(GATEWAYS))

    assert pollers == {name: [owner(name, GATEWAYS)] for name in meters}


def test_gateway_whose_file_is_missing_is_assumed_to_have_the_same() -> None:
    for me in GATEWAYS:
        expected = assigned_devices(me, GATEWAYS, dict.fromkeys(GATEWAYS, PLANT))

        assert assigned_devices(me, GATEWAYS, {me: PLANT}) == expected


def test_device_does_not_fail_over_to_a_different_configuration() -> None:
    other = {**PLANT, "meter-3": DeviceIdentity("place 3", "another unit")}
    for odd in GATEWAYS:
        files = {gateway: other if gateway == odd else PLANT for gateway in GATEWAYS}
        first = owner("meter-3", GATEWAYS)

        assert shares(files, set(GATEWAYS))["meter-3"] == [first]
        after = shares(files, set(GATEWAYS) - {first})["meter-3"]
        # The device only fails over between the two gateways that agree.
        assert len(after) == (0 if first == odd else 1)
        assert odd not in after
        # All other devices fail over.
        rest = shares(files, set(GATEWAYS) - {first})
        assert all(len(rest[name]) == 1 for name in PLANT if name != "meter-3")


def test_device_configured_on_one_gateway_is_polled_there() -> None:
    new = {
        **PLANT,
        "new": DeviceIdentity("server", "unit 99"),
        "newer": DeviceIdentity("far", "unit 1"),
    }
    for configured_on in GATEWAYS:
        files = {gateway: new if gateway == configured_on else PLANT for gateway in GATEWAYS}
        pollers = shares(files, set(GATEWAYS))

        assert pollers["new"] == pollers["newer"] == [configured_on]
        # It takes the whole serial server, because only its file has all of the units.
        assert {pollers[name][0] for name in PLANT if name.startswith("room")} == {configured_on}


def test_devices_are_polled_even_if_no_gateway_has_all_units_of_an_address() -> None:
    files = {
        gateway: {
            f"unit-{number}": DeviceIdentity("server", f"{number}"),
            "both": DeviceIdentity("server", "b"),
        }
        for number, gateway in enumerate(GATEWAYS)
    }
    pollers = shares(files, set(GATEWAYS))

    assert all(len(gateways) == 1 for gateways in pollers.values())


def test_differing_devices_include_changed_and_missing_ones() -> None:
    other = {**PLANT, "meter-3": DeviceIdentity("place 3", "another unit"), "new": PLANT["meter-1"]}
    other.pop("room-1")

    assert (
        differing_devices(PLANT, other)
        == differing_devices(other, PLANT)
        == ["meter-3", "new", "room-1"]
    )
    assert differing_devices(PLANT, dict(PLANT)) == []
