# SPDX-License-Identifier: Apache-2.0
"""A field decodes the same wherever it is inherited or reused, and bases combine by the MRO."""

from __future__ import annotations

import math
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.modboss import Schema, SchemaError, input_register, read
from heliograph.modboss._schemas.likely_mistakes import tolerate_ambiguities

LOW_WORD_FIRST = [1500, 0]
HIGH_WORD_FIRST = [0, 1500]


class Meter(Schema):
    power = input_register(0, "uint32")
    legacy = input_register(5, "int16")


class Battery(Schema, word_order="little", first_address=1):
    energy = input_register(11, "uint32")


class WithCharge(Meter):
    charge = input_register(6, "uint16")


class NewFirmware(Meter):
    power = input_register(0, "uint32", scale=10)
    legacy = None


class Swapped(Meter, word_order="little"):
    pass


def derive(*bases: type, body: dict[str, Any] | None = None, **options: Any) -> Any:
    return type(Schema)("Derived", bases, body or {}, **options)


def decode(schema: Any, name: str, registers: list[int]) -> Any:
    return schema.mappings[name].decode(registers)


# -- Fields ---------------------------------------------------------------------------------------


SETTINGS = st.fixed_dictionaries(
    {},
    optional={
        "word_order": st.sampled_from(["big", "little"]),
        "byte_order": st.sampled_from(["big", "little"]),
        "missing": st.just(math.nan),
        "first_address": st.sampled_from([0, 1]),
    },
)


@pytest.mark.medium
@given(
    SETTINGS,
    SETTINGS,
    st.sampled_from(["uint32", "int24", "float32", "ipv4", "int16[2]"]),
    st.lists(st.integers(0, 0xFFFF) | st.just(0xFFFF), min_size=2, max_size=2),
    st.booleans(),
)
def test_field_decodes_the_same_wherever_it_is_inherited_or_reused(
    settings: Any, other_settings: Any, codec: str, registers: list[int], from_data: bool
) -> None:
    origin: Any
    if from_data:
        row = {"name": "value", "type": "input_register", "address": 10, "codec": codec}
        origin = Schema.from_mappings("Origin", [row], **settings)
    else:
        origin = derive(Schema, body={"value": input_register(10, codec)}, **settings)
    other = derive(Schema, body={"other": input_register(50, "uint32")}, **other_settings)
    with tolerate_ambiguities():  # a default that doesn't reach a field is otherwise rejected
        borrower = derive(Schema, body={"value": origin.value}, **other_settings)
        schemas = (
            derive(origin),
            derive(origin, other),
            derive(other, origin),
            derive(derive(other, origin)),
            borrower,
            derive(borrower),
            derive(other, body={"value": borrower.value}),
        )

    for schema in schemas:
        assert schema.mappings["value"].addresses == origin.mappings["value"].addresses
        assert repr(decode(schema, "value", registers)) == repr(decode(origin, "value", registers))


def test_second_base_keeps_its_word_order() -> None:
    both = derive(Meter, Battery)

    assert decode(both, "power", HIGH_WORD_FIRST) == decode(both, "energy", LOW_WORD_FIRST) == 1500


def test_field_from_data_keeps_its_options_for_every_borrower() -> None:
    row = {"name": "level", "type": "input_register", "address": 0, "codec": "uint16", "scale": 0.1}
    tank: Any = Schema.from_mappings("tank", [row])

    borrowers = [derive(Schema, body={"level": tank.level}) for _ in range(2)]

    assert [decode(schema, "level", [2305]) for schema in borrowers] == [230.5, 230.5]


def test_field_without_a_schema_takes_the_settings_of_every_user() -> None:
    template = input_register(1, "uint32")

    little = derive(Schema, body={"total": template}, word_order="little", first_address=1)
    big = derive(Schema, body={"total": template})

    assert read(little, template, lambda *_: LOW_WORD_FIRST) == 1500
    assert decode(big, "total", HIGH_WORD_FIRST) == 1500
    assert [schema.mappings["total"].starting_address for schema in (little, big)] == [0, 1]


def test_subclass_keyword_applies_to_inherited_fields() -> None:
    borrower = derive(Schema, body={"power": Swapped.power})

    for schema in (Swapped, derive(Swapped), derive(WithCharge, Swapped), borrower):
        assert decode(schema, "power", LOW_WORD_FIRST) == 1500
    assert decode(Meter, "power", HIGH_WORD_FIRST) == 1500


def test_leading_mixin_without_fields_applies_its_keywords() -> None:
    little = derive(Schema, word_order="little")

    assert decode(derive(little, Meter), "power", LOW_WORD_FIRST) == 1500
    assert decode(derive(Meter, little), "power", HIGH_WORD_FIRST) == 1500


@pytest.mark.parametrize("first", [WithCharge, Swapped])
def test_second_variant_replaces_and_removes_mappings(first: type) -> None:
    combined = derive(first, NewFirmware)

    assert combined.mappings["power"].codec.scale == combined.power.definition.options["scale"]
    assert combined.legacy is None
    assert "legacy" not in combined.mappings
    assert "legacy" not in derive(combined).mappings


def test_removal_does_not_affect_an_unrelated_base() -> None:
    other = derive(Schema, body={"legacy": input_register(90)})

    combined = derive(NewFirmware, other)

    assert combined.mappings["legacy"].starting_address == 90
    assert combined.legacy is other.legacy


def test_data_mapping_named_like_a_schema_attribute_is_inherited() -> None:
    base = Schema.from_mappings("Base", [{"name": "mappings", "type": "coil", "address": 1}])

    assert list(derive(derive(base)).mappings) == ["mappings"]


def test_bases_with_overlapping_addresses_are_rejected() -> None:
    with pytest.raises(SchemaError, match="mapped more than once"):
        derive(Meter, derive(Schema, body={"other": input_register(0)}))


# -- Codec methods --------------------------------------------------------------------------------


class Tenths(Schema):
    DIVISOR = 10
    indoor = input_register(0, "degrees")

    @classmethod
    def decode_degrees(cls, value: int) -> float:
        return value / cls.DIVISOR


class Halves(Schema):
    outdoor = input_register(1, "degrees")

    @staticmethod
    def decode_degrees(value: int) -> float:
        return value / 2


def test_bases_keep_codec_methods_with_the_same_name() -> None:
    both = derive(Tenths, Halves)

    assert (decode(both, "indoor", [50]), decode(both, "outdoor", [50])) == (5, 25)


def test_reused_field_keeps_its_codec_method() -> None:
    borrower = derive(Tenths, body={"outdoor": Halves.outdoor})

    assert decode(borrower, "outdoor", [50]) == decode(derive(borrower), "outdoor", [50]) == 25


def test_subclass_and_mixin_override_codec_methods() -> None:
    negate = {"decode_degrees": staticmethod(lambda value: -value)}

    assert decode(derive(Tenths, body=negate), "indoor", [50]) == -50
    assert decode(derive(type("Mixin", (), negate), Tenths), "indoor", [50]) == -50
    assert decode(derive(Tenths, body={"DIVISOR": 100}), "indoor", [50]) == 0.5


# -- Settings -------------------------------------------------------------------------------------


def test_lowest_request_limit_of_the_bases_applies() -> None:
    first = derive(Meter, max_batch_reads={"input_registers": 60, "coils": 8})
    second = derive(Battery, max_batch_reads=20, max_batch_writes={"coils": 4})

    both = derive(first, second)

    assert (both.read_limits["input_register"], both.read_limits["coil"]) == (20, 8)
    assert both.write_limits == {"holding_register": 123, "coil": 4}
    assert derive(first, second, max_batch_reads=99).read_limits["input_register"] == 99


def test_variant_raises_the_request_limit_of_a_common_base() -> None:
    base = derive(Meter, max_batch_reads=20)

    combined = derive(derive(base), derive(base, max_batch_reads=100))

    assert combined.read_limits["input_register"] == 100


def test_connection_defaults_and_notes_follow_the_mro() -> None:
    first = derive(Meter, connection={"timeout": 5})
    second = derive(Battery, connection={"timeout": 1, "spacing": 0.1}, about={"maker": "Example"})

    settings = derive(first, second).schema_settings

    assert (settings.connection.timeout, settings.connection.spacing) == (5, 0.1)
    assert settings.about == {"maker": "Example"}


# -- Warnings -------------------------------------------------------------------------------------


def test_default_that_misses_a_field_of_another_base_is_rejected() -> None:
    with pytest.raises(SchemaError) as raised:
        derive(Battery, Meter)

    message = str(raised.value)
    assert "word_order" in message
    assert "power" in message
    assert "legacy" not in message


def test_default_that_makes_no_difference_is_not_logged(caplog: Any) -> None:
    derive(Meter, Battery)
    derive(Battery, derive(Meter, word_order="big"))
    derive(derive(Battery, word_order="big", missing=math.nan), Meter)

    assert not caplog.messages


def test_new_field_that_loses_the_numbering_of_a_base_is_rejected() -> None:
    with pytest.raises(SchemaError, match="first_address=1 of Battery"):
        derive(derive(Battery), body={"charge": input_register(21, "uint16")})


@pytest.mark.parametrize("first_address", [0, 1])
def test_explicit_numbering_is_not_logged(first_address: int, caplog: Any) -> None:
    derive(Battery, body={"charge": input_register(21, "uint16")}, first_address=first_address)

    assert not caplog.messages


def test_numbering_that_a_base_has_reset_to_zero_is_not_logged(caplog: Any) -> None:
    derive(derive(Battery, first_address=0), body={"charge": input_register(20, "uint16")})

    assert not caplog.messages


def test_numbering_is_not_logged_without_a_new_address(caplog: Any) -> None:
    total = input_register(add=["energy", "power"])
    derive(Battery, body={"power": Meter.power, "total": total}, word_order="big")

    assert not caplog.messages


def test_mapping_assigned_instead_of_a_field_is_logged(caplog: Any) -> None:
    display = derive(Schema, body={"stored": Battery.mappings["energy"]})

    assert not display.mappings
    assert "stored is ignored" in caplog.text


def test_bases_with_different_unit_ids_are_logged(caplog: Any) -> None:
    bases = derive(Meter, connection={"unit": 1}), derive(Battery, connection={"unit": 2})

    derive(*bases, connection={"unit": 2})
    assert not caplog.messages
    derive(*bases)
    assert "unit IDs" in caplog.text


def test_input_that_an_unrelated_base_replaces_is_logged(caplog: Any) -> None:
    scaled = derive(
        Schema,
        body={
            "factor": input_register(1),
            "value": input_register(0, "int16", scale_factor="factor"),
        },
    )
    replacement = {"factor": input_register(9)}

    derive(scaled, Battery)
    derive(scaled, Battery, body=replacement, first_address=0)
    derive(derive(scaled), derive(scaled, body=replacement))
    assert not caplog.messages
    derive(derive(Schema, body=replacement), scaled)
    assert "derived from factor" in caplog.text
