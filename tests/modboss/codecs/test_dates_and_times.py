# SPDX-License-Identifier: Apache-2.0
"""Codecs for dates, date-times and timestamps."""

from __future__ import annotations

import datetime as dt
import itertools
import struct
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.modboss import CodecError, CodecInputError, Metadata
from heliograph.modboss.codecs import Codec, CodecOptionError, codec
from heliograph.modboss.codecs._dates_and_times import Timestamp

ORDERS = list(itertools.product(("big", "little"), repeat=2))


def metadata_for(count: int) -> Metadata:
    return Metadata("m", "holding_register", count, {})


def round_trip(converter: Codec[Any], value: Any, count: int) -> Any:
    """Encode a value and decode it again, both directly and through the batch decoder."""
    fitted = converter.fitted(count)
    registers = fitted.encode(value, metadata_for(count))
    assert len(registers) == count
    back = fitted.decode(registers, metadata_for(count))
    code, finish = fitted.compiled(count)
    (raw,) = struct.unpack(f">{code}", struct.pack(f">{count}H", *registers))
    assert finish is not None
    assert finish(raw) == back
    return back


@pytest.mark.medium
@given(st.dates())
def test_date_round_trips(date: dt.date) -> None:
    assert round_trip(codec("date"), date, 3) == date


@pytest.mark.medium
@given(st.datetimes())
def test_datetime_round_trips_in_whole_seconds(moment: dt.datetime) -> None:
    assert round_trip(codec("datetime"), moment, 6) == moment.replace(microsecond=0, fold=0)


@pytest.mark.thorough
@pytest.mark.parametrize(("word_order", "byte_order"), ORDERS)
@given(
    st.datetimes(dt.datetime(1970, 1, 1), dt.datetime(2106, 2, 7), timezones=st.just(dt.UTC)),  # noqa: DTZ001 - hypothesis adds the zone
    st.sampled_from([2, 4]),
)
def test_timestamp_round_trips_in_utc(
    word_order: Any, byte_order: Any, moment: dt.datetime, count: int
) -> None:
    back = round_trip(Timestamp(word_order, byte_order), moment, count)

    assert back == moment.replace(microsecond=0)
    assert back.tzinfo is dt.UTC


def test_dates_and_times_have_the_default_register_layout() -> None:
    moment = dt.datetime(2026, 11, 25, 23, 59, 58)  # noqa: DTZ001 - a device's own time

    assert codec("date").encode(moment.date(), metadata_for(3)) == [2026, 11, 25]
    assert codec("datetime").encode(moment, metadata_for(6)) == [2026, 11, 25, 23, 59, 58]
    utc = moment.replace(tzinfo=dt.UTC)
    assert codec("timestamp").fitted(4).encode(utc, metadata_for(4)) == [0, 0, 0x6B07, 0x767E]


def test_timestamp_is_converted_to_utc() -> None:
    moment = dt.datetime(2026, 1, 1, 2, tzinfo=dt.timezone(dt.timedelta(hours=2)))

    assert round_trip(codec("timestamp"), moment, 2) == dt.datetime(2026, 1, 1, tzinfo=dt.UTC)


@pytest.mark.parametrize(
    ("name", "registers"),
    [
        ("date", [0, 0, 0]),
        ("date", [2026, 2, 29]),
        ("date", [10000, 1, 1]),
        ("datetime", [2026, 1, 1, 24, 0, 0]),
        ("datetime", [2026, 13, 1, 0, 0, 0]),
    ],
)
def test_invalid_date_fails_to_decode(name: str, registers: list[int]) -> None:
    with pytest.raises(CodecError, match=f"{registers[0]}, .* is not a {name}: ") as caught:
        codec(name).decode(registers, metadata_for(len(registers)))

    assert (caught.value.code, caught.value.parameters["parts"]) == (
        f"not_a_{name}",
        tuple(registers),
    )


@pytest.mark.parametrize("registers", [[0xFFFF] * 4, [0, 0x00FF, 0xFFFF, 0xFFFF]])
def test_timestamp_after_the_year_9999_fails_to_decode(registers: list[int]) -> None:
    with pytest.raises(CodecError, match="end after the year 9999"):
        codec("timestamp").fitted(4).decode(registers, metadata_for(4))


@pytest.mark.parametrize(
    ("moment", "count", "until"),
    [
        (dt.datetime(1969, 12, 31, tzinfo=dt.UTC), 2, "2106-02-07 06:28:15"),
        (dt.datetime(2106, 2, 7, 6, 28, 16, tzinfo=dt.UTC), 2, "2106-02-07 06:28:15"),
        (dt.datetime(1969, 12, 31, tzinfo=dt.UTC), 4, "the year 9999"),
    ],
)
def test_timestamp_out_of_range_is_rejected(moment: dt.datetime, count: int, until: str) -> None:
    with pytest.raises(CodecError, match=f"is not between 1970 and {until} in UTC") as caught:
        codec("timestamp").fitted(count).encode(moment, metadata_for(count))

    assert caught.value.code == "out_of_range"


def test_timestamp_must_be_aware_and_datetime_naive() -> None:
    naive = dt.datetime(2026, 1, 1)  # noqa: DTZ001 - on purpose
    with pytest.raises(CodecError, match="has no time zone"):
        codec("timestamp").encode(naive, metadata_for(2))
    with pytest.raises(CodecError, match="has a time zone, but the device has none"):
        codec("datetime").encode(naive.replace(tzinfo=dt.UTC), metadata_for(6))


CLOCKS = {
    "EPEVER": ({"parts": "minute/second day/hour year/month"}, [0x0F1E, 0x150E, 0x1A0C]),
    "Deye": ({"parts": "year/month day/hour minute/second"}, [0x1A0C, 0x150E, 0x0F1E]),
    "SAJ": ({"parts": "year,month/day,hour/minute,second/-"}, [2026, 0x0C15, 0x0E0F, 0x1E00]),
    "Growatt": ({"parts": "yy month day hour minute second"}, [26, 12, 21, 14, 15, 30]),
    "backwards": (
        {"parts": ["second", "minute", "hour", "day", "month", "yy", "weekday"]},
        [30, 15, 14, 21, 12, 26, 1],
    ),
    "BCD": (
        {"parts": "weekday/second minute/hour day/month -/yy", "encoding": "bcd"},
        [0x0130, 0x1514, 0x2112, 0x0026],
    ),
}


@pytest.mark.parametrize("maker", CLOCKS)
def test_vendor_clock_layouts_round_trip(maker: str) -> None:
    options, registers = CLOCKS[maker]
    clock, count = codec("datetime", **options), len(registers)
    moment = dt.datetime(2026, 12, 21, 14, 15, 30)  # noqa: DTZ001 - a device's own time

    assert clock.fitted(count).encode(moment, metadata_for(count)) == registers
    assert clock.decode(registers, metadata_for(count)) == moment


def test_yy_writes_two_digits_and_also_reads_full_years() -> None:
    clock = codec("date", parts="yy month day")

    assert clock.decode([2026, 12, 21], metadata_for(3)) == dt.date(2026, 12, 21)
    for year in (1999, 2100):
        with pytest.raises(CodecError, match="is not between 2000 and 2099"):
            clock.encode(dt.date(year, 1, 1), metadata_for(3))
    with pytest.raises(CodecError, match="digits above 9"):
        codec("date", encoding="bcd").decode([0x2026, 0x0A, 1], metadata_for(3))


@pytest.mark.parametrize(("zone", "hour"), [("Europe/Berlin", 15), ("+05:30", 19)])
def test_aware_datetime_is_converted_to_the_device_zone(zone: str, hour: int) -> None:
    clock = codec("datetime", zone=zone)
    moment = dt.datetime(2026, 12, 21, 14, tzinfo=dt.UTC)

    registers = clock.encode(moment, metadata_for(6))
    assert registers[3] == hour
    assert clock.decode(registers, metadata_for(6)) == moment
    assert clock.encode(moment.replace(tzinfo=None), metadata_for(6))[3] == 14


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"parts": "year/month"}, "specify what each register holds, such as"),
        ({"parts": "year month day hours"}, "specify what each register holds"),
        ({"parts": "year month day day"}, "specify what each register holds"),
        ({"parts": "year/month/day"}, "specify what each register holds"),
        ({"parts": 7}, "specify what each register holds"),
        ({"encoding": "utf-8"}, "use 'bcd', or omit it"),
        ({"zone": "Europe/Atlantis"}, "such as 'Europe/Berlin', or '\\+01:00'"),
        ({"zone": 1}, "such as 'Europe/Berlin'"),
    ],
)
def test_invalid_datetime_option_is_rejected(options: Any, text: str) -> None:
    with pytest.raises(CodecOptionError, match=text):
        codec("datetime", **options)


@pytest.mark.parametrize("name", ["date", "datetime", "timestamp"])
@pytest.mark.parametrize("value", [None, "2026-01-01", 5])
def test_date_codecs_reject_other_types(name: str, value: object) -> None:
    with pytest.raises(CodecInputError, match=f"a {name} is encoded from a date"):
        codec(name).encode(value, metadata_for(2))


def test_date_codec_rejects_a_datetime() -> None:
    with pytest.raises(CodecInputError):
        codec("date").encode(dt.datetime(2026, 1, 1, tzinfo=dt.UTC), metadata_for(3))


@pytest.mark.parametrize(
    ("name", "count", "text"),
    [
        ("date", 2, "date takes 3 registers, not 2"),
        ("datetime", 7, "datetime takes 6 registers, not 7"),
        ("timestamp", 3, "timestamp takes 2 or 4 registers, not 3"),
    ],
)
def test_date_codecs_reject_other_register_counts(name: str, count: int, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        codec(name).fitted(count)


def test_unused_part_of_a_bcd_date_may_hold_anything() -> None:
    date = codec("date", encoding="bcd", parts="year/month day/-")

    assert date.decode([0x2401, 0x15FF], metadata_for(2)) == dt.date(2024, 1, 15)
