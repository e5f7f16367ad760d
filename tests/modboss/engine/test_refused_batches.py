# SPDX-License-Identifier: Apache-2.0
"""Splitting the batches that a device rejects, and remembering the results."""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import Collection
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph import Error, Ok
from heliograph.modboss import (
    DeviceError,
    ObjectType,
    Reading,
    Refusal,
    Refusals,
    RefusedError,
    RetryPolicy,
    Schema,
    WrongCountError,
    aread,
    awrite,
    read,
    write,
)
from heliograph.testing import Captured, capture


class IllegalAddress(DeviceError):
    refusal = True


class FakeDevice:
    """Rejects requests that include a bad address, cross a block border, or are too long."""

    def __init__(
        self, bad: Collection[int] = (), borders: Collection[int] = (), max_count: int = 1000
    ) -> None:
        self.bad = set(bad)
        self.borders = set(borders)
        self.max_count = max_count
        self.requests: list[tuple[int, int]] = []
        self.registers: dict[int, int] = {}

    def _check(self, start: int, count: int) -> None:
        self.requests.append((start, count))
        addresses = range(start, start + count)
        crossed = self.borders & set(addresses[1:])
        if self.bad & set(addresses) or crossed or count > self.max_count:
            raise IllegalAddress("illegal")

    def read(self, _type: ObjectType, start: int, count: int) -> list[int]:
        self._check(start, count)
        return list(range(start, start + count))

    def write(self, _type: ObjectType, start: int, values: Any) -> None:
        values = values if isinstance(values, list) else [values]
        self._check(start, len(values))
        self.registers.update(enumerate(values, start))


def build_schema(*places: int | range, gap_safe: bool = True) -> type[Schema]:
    return Schema.from_mappings(
        "S",
        [
            {
                "name": f"n{place if isinstance(place, int) else place.start}",
                "type": "holding_register",
                "address": place,
                "mode": "rw",
                "gap_safe": gap_safe,
            }
            for place in places
        ],
    )


TEN_REGISTERS = build_schema(*range(10))


def read_split(
    device: FakeDevice, refusals: Refusals | None = None, names: Any = "all", **options: Any
) -> Any:
    return read(TEN_REGISTERS, names, device.read, on_refusal="split", refusals=refusals, **options)


# -- Reading ---------------------------------------------------------------------------------------


def test_bad_register_does_not_fail_its_neighbors() -> None:
    device = FakeDevice(bad=[3])

    values = read_split(device)

    assert values == {f"n{address}": address for address in range(10) if address != 3}
    assert values.refused == {"n3": "illegal"}
    assert isinstance(values, Reading)


def test_refusal_is_raised_by_default() -> None:
    device = FakeDevice(bad=[3])

    with pytest.raises(IllegalAddress):
        read(TEN_REGISTERS, "all", device.read)
    assert device.requests == [(0, 10)]


def test_rejected_mapping_is_remembered_and_skipped() -> None:
    device, refusals = FakeDevice(bad=[3]), Refusals()

    first = read_split(device, refusals)
    device.requests.clear()
    second = read_split(device, refusals)

    assert device.requests == [(0, 3), (4, 6)]
    assert second == first
    assert second.refused == first.refused == {"n3": "illegal"}
    assert list(refusals) == [Refusal("read", "holding_register", 3, 1, "illegal")]
    assert len(refusals) == 1


def test_rejected_mapping_does_not_bridge_a_gap() -> None:
    device, refusals = FakeDevice(bad=[3]), Refusals()
    read_split(device, refusals)
    device.requests.clear()

    assert read_split(device, refusals, ["n2", "n4"], max_gap=1) == {"n2": 2, "n4": 4}
    assert device.requests == [(2, 1), (4, 1)]


def test_rejected_gap_is_not_bridged_again() -> None:
    device, refusals = FakeDevice(bad=[3]), Refusals()

    assert read_split(device, refusals, ["n2", "n4"], max_gap=1).refused == {}
    assert device.requests == [(2, 3), (2, 1), (4, 1)]
    device.requests.clear()
    assert read_split(device, refusals, ["n2", "n4"], max_gap=1) == {"n2": 2, "n4": 4}
    assert device.requests == [(2, 1), (4, 1)]


def test_block_boundary_is_remembered() -> None:
    device, refusals = FakeDevice(borders=[5]), Refusals()

    assert len(read_split(device, refusals)) == 10
    device.requests.clear()
    assert len(read_split(device, refusals)) == 10
    assert device.requests == [(0, 5), (5, 5)]
    assert len(refusals) == 0


def test_rejected_mapping_is_retried_on_its_own_and_cleared_on_success() -> None:
    device, refusals = FakeDevice(bad=[3]), Refusals()
    read_split(device, refusals)

    with pytest.raises(IllegalAddress) as raised:
        read_split(device, refusals, "n3")
    assert raised.value.reason == "illegal"
    with pytest.raises(IllegalAddress):
        read_split(device, refusals, ["n3"])
    device.bad.clear()
    assert read_split(device, refusals, "n3") == 3
    assert len(refusals) == 0
    assert read_split(device, refusals).refused == {}


def test_refusals_are_not_recorded_if_everything_is_rejected() -> None:
    device, refusals = FakeDevice(bad=range(10)), Refusals()

    with capture() as captured, pytest.raises(IllegalAddress):
        read_split(device, refusals)

    assert len(refusals) == 0
    assert captured[-1].event == "modboss.read.stop"
    assert captured[-1].metadata["result"] == Error("illegal")
    device.bad.clear()
    assert len(read_split(device, refusals)) == 10


def test_single_rejected_name_raises() -> None:
    with pytest.raises(IllegalAddress):
        read_split(FakeDevice(bad=[3]), None, "n3")
    assert read_split(FakeDevice(bad=[3]), None, "n4") == 4


def test_forget_clears_refusals_and_fences() -> None:
    device, refusals = FakeDevice(bad=[3], borders=[7]), Refusals()
    read_split(device, refusals)
    device.bad.clear()
    refusals.forget()

    assert not refusals.heeds("read")
    assert read_split(device, refusals).refused == {}


def test_other_errors_abort_the_read_but_keep_recorded_refusals() -> None:
    device, refusals = FakeDevice(bad=[3]), Refusals()
    far = build_schema(*range(10), 200)

    def read_func(object_type: ObjectType, start: int, count: int) -> list[int]:
        if start == 200:
            raise DeviceError("device_busy")
        return device.read(object_type, start, count)

    with pytest.raises(DeviceError, match="device_busy"):
        read(far, "all", read_func, on_refusal="split", refusals=refusals)
    assert [refusal.starting_address for refusal in refusals] == [3]


@pytest.mark.parametrize("failure", ["illegal_function", "device_failure"])
def test_ambiguous_failure_is_isolated_but_not_remembered(
    failure: str,
) -> None:
    device, refusals = FakeDevice(), Refusals()

    def read_func(object_type: ObjectType, start: int, count: int) -> list[int]:
        if start <= 3 < start + count and failing:
            raise DeviceError(failure)
        return device.read(object_type, start, count)

    for failing in (True, False):
        values = read(TEN_REGISTERS, "all", read_func, on_refusal="split", refusals=refusals)
        assert values == {
            f"n{address}": address for address in range(10) if address != 3 or not failing
        }
        assert not refusals, "the failure may be temporary"
        assert not refusals.heeds("read")


def test_failed_device_is_not_probed_for_each_register() -> None:
    requests = []

    def read_func(_type: ObjectType, start: int, count: int) -> list[int]:
        requests.append((start, count))
        raise DeviceError("device_failure")

    with pytest.raises(DeviceError, match="device_failure"):
        read(TEN_REGISTERS, "all", read_func, on_refusal="split")
    assert len(requests) < 8


def test_unhashable_reason_is_supported() -> None:
    def fail(*_: Any) -> None:
        raise DeviceError({"code": 2})

    with pytest.raises(DeviceError, match="code"):
        read(TEN_REGISTERS, "all", fail, on_refusal="split")


def test_wrong_count_is_not_split() -> None:
    with pytest.raises(WrongCountError):
        read(TEN_REGISTERS, "all", lambda *_: [1], on_refusal="split")


def test_remaining_values_support_decoding_and_debug() -> None:
    strings = Schema.from_mappings(
        "S",
        [
            {"name": "a", "type": "input_register", "address": range(2), "codec": "ascii"},
            {"name": "b", "type": "input_register", "address": 2, "codec": "signed_int"},
            {"name": "c", "type": "input_register", "address": 3, "codec": "unsigned_int"},
        ],
    )

    def read_func(_type: ObjectType, start: int, count: int) -> list[int]:
        if start <= 2 < start + count:
            raise IllegalAddress("illegal")
        return [0x4142] * count

    values = read(strings, ["c", "b", "a"], read_func, on_refusal="split")
    described = read(strings, ["c", "b", "a"], read_func, on_refusal="split", debug=True)

    assert list(values.items()) == [("c", 0x4142), ("a", "ABAB")]
    assert described["a"]["value"] == "ABAB"
    assert described.refused == {"b": "illegal"}


def test_refused_names_are_in_request_order() -> None:
    device, refusals = FakeDevice(bad=[2, 4, 6]), Refusals()
    read_split(device, refusals, ["n3", "n4", "n5"])

    values = read_split(device, refusals, ["n7", "n6", "n4", "n1", "n2"])

    assert list(values) == ["n7", "n1"]
    assert list(values.refused) == ["n6", "n4", "n2"]


def test_split_parts_emit_callbacks_but_count_as_one_batch() -> None:
    device = FakeDevice(bad=[9])

    with capture() as captured:
        values = read_split(device)

    starts = captured.named("modboss.read_callback.start")
    parts = [
        (event.metadata["starting_address"], event.metadata["address_count"]) for event in starts
    ]
    assert parts == device.requests
    assert starts[1].metadata["names"] == ("n0", "n1", "n2", "n3", "n4")
    stop = captured[-1]
    assert stop.metadata["result"] == Ok(values)
    assert {key: stop.measurements[key] for key in ("batches", "objects_requested")} == {
        "batches": 1,
        "objects_requested": 10,
    }
    assert stop.measurements["addresses_read"] == 10
    assert stop.measurements["total_attempts"] == len(device.requests)


def test_refusal_is_not_retried_but_other_errors_are() -> None:
    device = FakeDevice(bad=[3])
    failures_left = [2]

    def read_func(object_type: ObjectType, start: int, count: int) -> list[int]:
        if start == 0 and count == 3 and failures_left[0]:
            failures_left[0] -= 1
            raise DeviceError("busy")
        return device.read(object_type, start, count)

    policy = RetryPolicy(attempts=3, initial_delay=0)
    values = read(TEN_REGISTERS, "all", read_func, on_refusal="split", retry=policy)
    assert values.refused == {"n3": "illegal"}
    assert len(device.requests) == len(set(device.requests))


def test_read_plan_is_cached_until_refusals_change() -> None:
    device, refusals = FakeDevice(bad=[3]), Refusals()
    read_split(device, refusals)
    read_split(device, refusals)
    read_split(device, refusals)
    assert len(refusals.plans) == 1
    device.bad.add(5)
    read_split(device, refusals)
    assert len(refusals.plans) == 0


def test_aread_splits_rejected_batches() -> None:
    device = FakeDevice(bad=[3])

    async def read_func(object_type: ObjectType, start: int, count: int) -> list[int]:
        await asyncio.sleep(0)
        return device.read(object_type, start, count)

    values = asyncio.run(aread(TEN_REGISTERS, "all", read_func, on_refusal="split"))
    assert values.refused == {"n3": "illegal"}


def draw_addresses(draw: st.DrawFn) -> list[int | range]:
    places: list[int | range] = []
    address = 0
    for _ in range(draw(st.integers(1, 15))):
        address += draw(st.sampled_from([0, 0, 0, 1, 2]))
        count = draw(st.sampled_from([1, 1, 2]))
        places.append(address if count == 1 else range(address, address + count))
        address += count
    return places


@pytest.mark.thorough
@given(st.data())
def test_splitting_returns_all_readable_values_and_converges(
    data: st.DataObject,
) -> None:
    places = data.draw(st.composite(draw_addresses)())
    mapped = build_schema(*places)
    addresses = st.sets(st.integers(0, 40), max_size=4)
    device = FakeDevice(data.draw(addresses), data.draw(addresses), data.draw(st.integers(2, 50)))
    gap = data.draw(st.integers(0, 3))
    # A mapping is rejected if it contains a bad address or a border.
    refused = {
        name
        for name, mapping in mapped.mappings.items()
        if device.bad & set(mapping.addresses) or device.borders & set(mapping.addresses[1:])
    }
    refusals = Refusals()

    def read_all() -> Reading:
        return read(mapped, "all", device.read, on_refusal="split", refusals=refusals, max_gap=gap)

    if len(refused) == len(mapped.mappings):
        with pytest.raises(IllegalAddress):
            read_all()
        assert len(refusals) == 0
        return
    for _ in range(8):
        device.requests.clear()
        values = read_all()
        assert set(values) == set(mapped.mappings) - refused
        assert set(values.refused) == refused
        for name, value in values.items():
            addresses_of = list(mapped.mappings[name].addresses)
            assert value == (addresses_of if len(addresses_of) > 1 else addresses_of[0])
        if all(is_accepted(device, request) for request in device.requests):
            break
    else:
        pytest.fail(f"still refused: {device.requests}")


def is_accepted(device: FakeDevice, request: tuple[int, int]) -> bool:
    try:
        device._check(*request)
    except IllegalAddress:
        return False
    finally:
        device.requests.pop()
    return True


# -- Results ---------------------------------------------------------------------------------------


def test_lookup_of_rejected_value_raises_refused_error() -> None:
    values = read_split(FakeDevice(bad=[3]))

    with pytest.raises(RefusedError, match="refused to read n3: illegal") as raised:
        values["n3"]
    assert isinstance(raised.value, KeyError)
    assert (raised.value.name, raised.value.reason) == ("n3", "illegal")
    with pytest.raises(KeyError, match="other"):
        values["other"]
    assert values.get("n3") is None
    assert str(RefusedError("x", {"code": 2})) == "the device refused to read x: {'code': 2}"


def test_reading_repr_and_pickle_include_refusals() -> None:
    values = Reading({"a": 1}, {"b": "illegal"})

    copied = pickle.loads(pickle.dumps(values))
    assert repr(copied) == repr(values) == "Reading({'a': 1}, refused={'b': 'illegal'})"
    assert copied.refused == {"b": "illegal"}
    assert Reading({}).refused == {}


def test_refusals_repr_lists_the_ranges() -> None:
    refusals = Refusals()
    assert repr(refusals) == "<Refusals: none>"
    read_split(FakeDevice(bad=[3]), refusals)
    assert repr(refusals) == "<Refusals: read holding_register 3x1>"


# -- Writing ---------------------------------------------------------------------------------------

VALUES = {f"n{address}": 100 + address for address in range(10)}


def event_names(captured: Captured) -> list[str]:
    return [name.removeprefix("modboss.") for name in captured.names]


def test_rejected_write_raises_after_writing_the_rest() -> None:
    device = FakeDevice(bad=[3])

    with capture() as captured, pytest.raises(IllegalAddress) as raised:
        write(TEN_REGISTERS, VALUES, device.write, on_refusal="split")

    assert device.registers == {address: 100 + address for address in range(10) if address != 3}
    assert raised.value.not_written == ("n3",)
    assert raised.value.written == tuple(name for name in VALUES if name != "n3")
    stop = captured[-1]
    assert stop.event == "modboss.write.stop"
    assert stop.metadata["result"] == Error("illegal")
    assert stop.measurements["batches"] == 1
    assert stop.measurements["objects_requested"] == 10


def test_rejected_mapping_is_later_written_separately() -> None:
    device, refusals = FakeDevice(bad=[3]), Refusals()
    for _ in range(2):
        device.requests.clear()
        with pytest.raises(IllegalAddress):
            write(TEN_REGISTERS, VALUES, device.write, on_refusal="split", refusals=refusals)
    assert device.requests == [(0, 3), (3, 1), (4, 6)]
    device.bad.clear()
    write(TEN_REGISTERS, VALUES, device.write, on_refusal="split", refusals=refusals)
    assert len(refusals) == 0
    device.requests.clear()
    write(TEN_REGISTERS, VALUES, device.write, on_refusal="split", refusals=refusals)
    assert device.requests == [(0, 10)]


def test_write_rejection_does_not_affect_reads() -> None:
    device, refusals = FakeDevice(bad=[3]), Refusals()
    with pytest.raises(IllegalAddress):
        write(TEN_REGISTERS, VALUES, device.write, on_refusal="split", refusals=refusals)

    device = FakeDevice()
    assert read_split(device, refusals).refused == {}
    assert device.requests == [(0, 10)]


def test_write_plan_around_refusals_is_cached() -> None:
    device, refusals = FakeDevice(borders=[5]), Refusals()
    for _ in range(3):
        device.requests.clear()
        write(TEN_REGISTERS, VALUES, device.write, on_refusal="split", refusals=refusals)

    assert device.requests == [(0, 5), (5, 5)]
    assert len(refusals.plans) == 1


def test_aborted_split_write_lists_written_mappings() -> None:
    device = FakeDevice(borders=[5])

    def fail(object_type: ObjectType, start: int, values: Any) -> None:
        if start == 5:
            raise DeviceError("lost")
        device.write(object_type, start, values)

    with pytest.raises(DeviceError, match="lost") as raised:
        write(TEN_REGISTERS, VALUES, fail, on_refusal="split")
    assert raised.value.written == ("n0", "n1", "n2", "n3", "n4")
    assert raised.value.not_written == ("n5", "n6", "n7", "n8", "n9")


def test_awrite_splits_rejected_batches() -> None:
    device = FakeDevice(borders=[5])

    async def write_func(object_type: ObjectType, start: int, values: Any) -> None:
        await asyncio.sleep(0)
        device.write(object_type, start, values)

    with capture() as captured:
        asyncio.run(awrite(TEN_REGISTERS, VALUES, write_func, on_refusal="split"))

    assert len(device.registers) == 10
    assert event_names(captured) == [
        "write.start",
        *["write_callback.start", "write_callback.stop"] * 3,
        "write.stop",
    ]
