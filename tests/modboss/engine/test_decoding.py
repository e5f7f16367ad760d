# SPDX-License-Identifier: Apache-2.0
"""Bulk decoding with `struct` is equivalent to decoding each mapping separately."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.modboss import BadValueError, CodecError, DecodeError, Schema, read


class HalvingCodec:
    """A custom codec, which has no `struct` format."""

    def decode(self, value: Any) -> Any:
        return [register // 2 for register in value] if isinstance(value, list) else value // 2


CODECS: list[tuple[str, int, dict[str, Any]]] = [
    ("raw", 1, {}),
    ("raw", 3, {}),
    ("unsigned_int", 1, {}),
    ("signed_int", 1, {}),
    ("int16", 1, {"scale": "0.1", "missing": 0}),
    ("uint32", 2, {"word_order": "little"}),
    ("uint64", 4, {}),
    ("float32", 2, {}),
    ("ascii", 2, {}),
    ("custom", 1, {}),
    ("custom", 2, {}),
]


@st.composite
def schemas(draw: st.DrawFn) -> type[Schema]:
    mappings: list[dict[str, Any]] = []
    address = dict.fromkeys(["holding_register", "input_register", "coil"], 0)
    for index in range(draw(st.integers(1, 12))):
        object_type = draw(st.sampled_from(sorted(address)))
        codec, count, options = draw(st.sampled_from(CODECS))
        if object_type == "coil":
            codec, options = draw(st.sampled_from([("raw", {}), ("custom", {})]))
        address[object_type] += draw(st.sampled_from([0, 0, 1, 4]))
        start = address[object_type]
        address[object_type] += count
        mappings.append(
            {
                "name": f"n{index}",
                "type": object_type,
                "address": range(start, start + count) if count > 1 else start,
                "codec": codec,
                **options,
            }
        )
    return Schema.from_mappings("S", mappings, codecs={"custom": HalvingCodec()})


@pytest.mark.thorough
@given(schemas(), st.data())
def test_bulk_decoding_matches_decoding_each_mapping(
    schema: type[Schema], data: st.DataObject
) -> None:
    names = data.draw(st.permutations(list(schema.mappings)).map(lambda all_: all_[:7]))
    gap = data.draw(st.integers(0, 5))
    low, high = data.draw(st.sampled_from([(0, 0xFFFF), (0, 1), (-3, 0x1_0003)]))
    registers: dict[tuple[str, int], int] = {}

    def read_func(object_type: str, start: int, count: int) -> list[int]:
        return [
            registers.setdefault((object_type, address), data.draw(st.integers(low, high)))
            for address in range(start, start + count)
        ]

    try:
        values = read(schema, names, read_func, max_gap=gap)
    except BadValueError as error:
        # The float codec rejects values outside 16 bits.
        assert low < 0
        mapping = schema.mappings[error.name]
        with pytest.raises(BadValueError):
            mapping.decode(
                [registers[mapping.object_type, address] for address in mapping.addresses]
            )
        return

    assert list(values) == names
    for name in names:
        mapping = schema.mappings[name]
        expected = mapping.decode(
            [registers[mapping.object_type, address] for address in mapping.addresses]
        )
        assert repr(values[name]) == repr(expected)


def test_custom_codecs_are_called_once_in_request_order() -> None:
    calls: list[str] = []

    class RecordingCodec:
        def __init__(self, name: str) -> None:
            self.name = name

        def decode(self, value: int) -> int:
            calls.append(self.name)
            if value == 13:
                raise CodecError("unlucky")
            return value

    schema = Schema.from_mappings(
        "S",
        [
            {
                "name": f"n{index}",
                "type": "input_register",
                "address": index,
                "codec": RecordingCodec(f"n{index}"),
            }
            for index in range(3)
        ]
        + [{"name": "float", "type": "input_register", "address": 3, "codec": "float32"}],
    )

    with pytest.raises(DecodeError, match="unlucky"):
        read(schema, ["float", "n2", "n0", "n1"], lambda *_: [13, 1, 2, 0, 0])
    assert calls == ["n2", "n0"]
    calls.clear()
    # A value outside 16 bits triggers the fallback, which still calls each codec once.
    with pytest.raises(BadValueError):
        read(schema, ["n2", "n0", "n1", "float"], lambda *_: [0, 1, 2, 0, 70_000])
    assert calls == ["n2", "n0", "n1"]


def test_decode_error_after_unpacking_names_the_mapping() -> None:
    class Mode(Schema):
        pass

    schema = Mode.from_mappings(
        "S",
        [
            {"name": "a", "type": "input_register", "address": 0, "codec": "unsigned_int"},
            {"name": "b", "type": "input_register", "address": 1, "codec": "bcd"},
        ],
    )

    with pytest.raises(DecodeError) as raised:
        read(schema, "all", lambda *_: [5, 0xFFFF])
    assert (raised.value.name, raised.value.address) == ("b", 1)
