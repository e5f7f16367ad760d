# SPDX-License-Identifier: Apache-2.0
"""Native records. The encodings, the text and the order were recorded from Erlang/OTP 29.0."""

from __future__ import annotations

import pickle
from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.erlang import Atom, Limits, Record, compare, decode, encode, same
from heliograph.erlang._text import format_term
from heliograph.erlang.errors import DecodeError, EncodeError
from tests.erlang.strategies import atoms, terms


def make_record(module="a", name="a", *, exported=False, **fields):
    pairs = tuple((Atom(field_name), value) for field_name, value in fields.items())
    return Record(Atom(module), Atom(name), pairs, exported)


def nest_records(depth):
    term = 1
    for _ in range(depth):
        term = make_record(x=term)
    return term


ORDER = make_record("shop", "order", id=7, note=b"tea")
ENCODED_ORDER = "430000000200770473686f7077056f726465727702696477046e6f746561076d00000003746561"
RECORDED = [
    (ORDER, f"83{ENCODED_ORDER}", '#shop:order{id = 7,note = <<"tea">>}'),
    (
        make_record("My Mod", "State", exported=True),
        "8343000000000177064d79204d6f6477055374617465",
        "#'My Mod':'State'{}",
    ),
    (
        make_record("true", "div", **{"A b": [120], "true": ORDER}),
        f"83430000000200770474727565770364697677034120627704747275656b000178{ENCODED_ORDER}",
        """#true:'div'{'A b' = "x",true = #shop:order{id = 7,note = <<"tea">>}}""",
    ),
]


@pytest.mark.parametrize(("record", "encoding", "text"), RECORDED)
def test_record_is_decoded_encoded_and_formatted_as_in_erlang(record, encoding, text):
    assert decode(bytes.fromhex(encoding)) == record
    assert encode(record).hex() == encoding
    assert format_term(record) == text


@pytest.mark.medium
@given(atoms, atoms, st.lists(st.tuples(atoms, terms), max_size=3).map(tuple), st.booleans())
def test_record_round_trips(module, name, fields, exported):
    record = Record(module, name, fields, exported)

    assert same(decode(encode(record, for_erlang=False)), record)
    assert same(pickle.loads(pickle.dumps(record)), record)


def test_records_sort_as_in_erlang():
    ascending = [
        (1, 2, 3),
        make_record(),
        make_record(x=1),
        make_record(x=1.5),
        make_record(y=0),
        make_record(a=9, z=0),
        make_record(x=0, y=1),
        make_record(x=1, y=0),
        make_record(x=9, z=0),
        make_record(y=0, x=1),
        make_record(exported=True),
        make_record("a", "b"),
        make_record("b", "a"),
        {},
    ]

    for smaller, larger in combinations(ascending, 2):
        assert compare(smaller, larger) == -1
        assert compare(larger, smaller) == 1


@pytest.mark.parametrize("values", [(1, 1.0), ([1], [2])], ids=["equal in Python", "unhashable"])
def test_records_are_distinct_map_keys(values):
    keys = [make_record(x=value) for value in values]
    pairs = [encode(key)[1:] + encode(index)[1:] for index, key in enumerate(keys)]

    mapping = decode(b"\x83t\0\0\0\2" + b"".join(pairs))

    assert [mapping[key] for key in keys] == [0, 1]


def test_truncated_record_is_rejected():
    data = encode(ORDER)

    for length in range(len(data)):
        with pytest.raises(DecodeError):
            decode(data[:length])


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\x83C\0\0\0\0\2w\1aw\1b", "flags"),
        (b"\x83C\0\0\0\1\0w\1aw\1ba\1a\1", "expected an atom"),
        (b"\x83C\xff\xff\xff\xff\0w\1aw\1b", "end of data"),
    ],
)
def test_malformed_record_is_rejected(data, reason):
    with pytest.raises(DecodeError, match=reason):
        decode(data)


@pytest.mark.parametrize(
    ("limits", "reason"), [(Limits(depth=2), "nested deeper"), (Limits(elements=5), "elements")]
)
def test_limits_apply_to_records(limits, reason):
    assert decode(encode(nest_records(2)), limits=limits) == nest_records(2)
    with pytest.raises(DecodeError, match=reason):
        decode(encode(nest_records(3)), limits=limits)


def test_record_that_is_nested_too_deeply_is_not_encoded():
    with pytest.raises(EncodeError, match="nested deeper"):
        encode(nest_records(129))
