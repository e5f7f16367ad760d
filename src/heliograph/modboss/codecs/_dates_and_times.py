# SPDX-License-Identifier: Apache-2.0
"""Codecs for dates, date-times and Unix timestamps."""

import datetime as dt
import struct
from contextlib import suppress
from copy import copy
from typing import Any, Final
lazy from zoneinfo import ZoneInfo

from heliograph.modboss.codecs._base import Codec, Compiled, Endian, RegisterCodec
from heliograph.modboss.codecs._numbers import IntName, integer
from heliograph.modboss.errors import CodecError, CodecInputError, shown

_EPOCH: Final = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
_BASES: Final[dict[int, IntName]] = {2: "uint32", 4: "uint64"}


class _Calendar[T](RegisterCodec[T]):
    """A date or date-time whose components each occupy a register or one byte of a register.

    Args:
        parts: The content of each register: `year`, `month`, `day`, `hour`, `minute`, `second`,
            `weekday`, or `-` if unused. A pair such as `day/hour` names the high and low byte.
            `yy`, and `year` in a single byte, count the years since 2000.
        encoding: `bcd` if each byte holds two decimal digits.
    """

    _components: str
    """All components of a value, which is also the default layout."""

    def __init__(self, parts: Any = None, encoding: str | None = None) -> None:
        if encoding not in {None, "bcd"}:
            raise ValueError(f"encoding is {shown(encoding)}; use 'bcd', or omit it")
        self._bcd = encoding == "bcd"
        raw_parts: Any = self._components if parts is None else parts
        texts = raw_parts if isinstance(raw_parts, list | tuple) else [raw_parts]
        registers = " ".join(map(str, texts)).replace(",", " ").replace(";", " ").split()
        layout = [register.split("/") for register in registers]
        self._names: list[str] = []
        for names in layout:
            is_packed = len(names) == 2
            self._names += ["yy" if is_packed and name == "year" else name for name in names]
        if any(len(names) > 2 for names in layout) or not self._has_valid_names():
            components = ", ".join(self._components.split())
            raise ValueError(
                f"parts are {shown(parts)}; specify what each register holds, such as "
                f"'year/month day/hour minute/second': {components}, yy, weekday or -"
            )
        self.registers: int | None = len(layout)
        self._struct = struct.Struct(
            ">" + "".join("H" if len(names) == 1 else "BB" for names in layout)
        )

    def _has_valid_names(self) -> bool:
        """Return whether the layout has a whole date, and no unknown or repeated components."""
        names = [name for name in self._names if name != "-"]
        unique = set(names)
        has_date = {"month", "day"} <= unique and not unique.isdisjoint({"year", "yy"})
        allowed = {*self._components.split(), "yy", "weekday"}
        return has_date and unique <= allowed and len(unique) == len(names)

    def _pack_components(self, moment: dt.date) -> bytes:
        """Encode a date or date-time into register bytes."""
        numbers = [
            moment.isoweekday() if name == "weekday" else getattr(moment, name, 0)
            for name in self._names
        ]
        for index, name in enumerate(self._names):
            if name == "yy":
                numbers[index] = moment.year - 2000
                if not 0 <= numbers[index] < 100:
                    text = f"{moment} is not between 2000 and 2099"
                    raise CodecError(text, "out_of_range", codec=self.name, value=moment)
        if self._bcd:
            numbers = [int(str(number), 16) for number in numbers]
        return self._struct.pack(*numbers)

    def _unpack_components(self, data: bytes) -> tuple[int, ...]:
        """Return the components in the argument order of the `date` or `datetime` constructor."""
        components = dict(zip(self._names, self._struct.unpack(data), strict=True))
        components.pop("-", None)  # an unused part may hold anything
        if self._bcd:
            try:
                components = {name: int(f"{number:x}") for name, number in components.items()}
            except ValueError:
                text = f"{data.hex(' ', 2)} has digits above 9"
                raise CodecError(text, "not_decimal", codec=self.name) from None
        if (year := components.get("yy")) is not None:
            # Some devices return the full year, but expect the years since 2000 when written.
            components["year"] = year + 2000 if year < 100 else year
        return tuple([components.get(name, 0) for name in self._components.split()])


class Date(_Calendar[dt.date]):
    """A date, by default in three registers (year, month, day). `parts` sets another layout."""

    name = "date"
    _components = "year month day"

    def to_bytes(self, value: Any, _size: int, /) -> bytes:
        if not isinstance(value, dt.date) or isinstance(value, dt.datetime):
            raise CodecInputError(f"a date is encoded from a date, not {shown(value)}")
        return self._pack_components(value)

    def from_bytes(self, data: bytes, /) -> dt.date:
        parts = self._unpack_components(data)
        try:
            return dt.date(*parts)
        except ValueError as error:
            raise _invalid_date_error("date", parts, error) from None


class DateTime(_Calendar[dt.datetime]):
    """A date and time, by default in six registers from year to second.

    Devices store their local time, so values are naive unless `zone` is set. Fractions of a second
    are truncated when encoding.

    Args:
        parts: The content of each register, such as `year/month day/hour minute/second`.
        encoding: `bcd` if each byte holds two decimal digits.
        zone: The device's time zone, such as `Europe/Berlin` or `+01:00`.

    Raises:
        ValueError: An option is invalid.
    """

    name = "datetime"
    _components = "year month day hour minute second"

    def __init__(
        self, parts: Any = None, encoding: str | None = None, zone: str | None = None
    ) -> None:
        super().__init__(parts, encoding)
        self._zone = None if zone is None else _parse_zone(zone)

    def to_bytes(self, value: Any, _size: int, /) -> bytes:
        if not isinstance(value, dt.datetime):
            raise CodecInputError(f"a datetime is encoded from a datetime, not {shown(value)}")
        if value.tzinfo is not None:
            if self._zone is None:
                text = (
                    f"{value} has a time zone, but the device has none; convert it to the device's "
                    "time, or give the mapping its zone"
                )
                raise CodecError(text, "has_time_zone", value=value)
            value = value.astimezone(self._zone)
        return self._pack_components(value)

    def from_bytes(self, data: bytes, /) -> dt.datetime:
        parts = self._unpack_components(data)
        try:
            return dt.datetime(*parts, tzinfo=self._zone)  # type: ignore[misc, arg-type]  # 6 parts
        except ValueError as error:
            raise _invalid_date_error("datetime", parts, error) from None


class Timestamp(RegisterCodec[dt.datetime]):
    """A Unix timestamp: unsigned seconds since 1970-01-01 UTC, in two or four registers.

    Decoded values are in UTC. Fractions of a second are truncated when encoding.

    Args:
        word_order: Order of the registers.
        byte_order: Order of the bytes in each register.

    Raises:
        ValueError: An option is invalid.
    """

    name = "timestamp"

    def __init__(self, word_order: Endian = "big", byte_order: Endian = "big") -> None:
        self._order: tuple[Endian, Endian] = word_order, byte_order
        self._seconds = integer("uint32", *self._order)

    def fitted(self, count: int) -> Codec[dt.datetime]:
        if count not in _BASES:
            raise ValueError(f"{self.name} takes 2 or 4 registers, not {count}")
        resized = copy(self)
        resized._seconds = integer(_BASES[count], *self._order)
        return resized

    def to_bytes(self, value: Any, size: int, /) -> bytes:
        if not isinstance(value, dt.datetime):
            raise CodecInputError(f"a timestamp is encoded from a datetime, not {shown(value)}")
        if value.tzinfo is None:
            text = (
                f"{value} has no time zone; add one, as in {value.isoformat()}+01:00 or Z for UTC"
            )
            raise CodecError(text, "no_time_zone", value=value)
        seconds = (value - _EPOCH) // dt.timedelta(seconds=1)
        try:
            return self._seconds.to_bytes(seconds, size)
        except CodecError:
            last = "2106-02-07 06:28:15" if size == 4 else "the year 9999"
            text = f"{value} is not between 1970 and {last} in UTC"
            raise CodecError(text, "out_of_range", codec=self.name, value=value) from None

    def from_bytes(self, data: bytes, /) -> dt.datetime:
        return self._to_datetime(self._seconds.from_bytes(data))

    def compiled(self, count: int) -> Compiled:
        code, finish = self._seconds.compiled(count)
        return (code, self._to_datetime) if finish is None else (code, self.from_bytes)

    def _to_datetime(self, seconds: int) -> dt.datetime:
        try:
            return _EPOCH + dt.timedelta(seconds=seconds)
        except OverflowError:
            text = f"{seconds} seconds since 1970 end after the year 9999"
            raise CodecError(text, "out_of_range", codec=self.name, value=seconds) from None


def _parse_zone(name: Any) -> dt.tzinfo:
    """Return the time zone for an IANA name or a UTC offset."""
    with suppress(TypeError, ValueError, OSError, LookupError):
        return ZoneInfo(name)
    with suppress(TypeError, ValueError):
        return dt.timezone(dt.datetime.strptime(name, "%z").utcoffset() or dt.timedelta())
    text = "use a time zone name that this system knows, such as 'Europe/Berlin', or '+01:00'"
    raise ValueError(f"zone is {shown(name)}; {text}")


def _invalid_date_error(type_name: str, parts: tuple[int, ...], error: ValueError) -> CodecError:
    text = f"{', '.join(map(str, parts))} is not a {type_name}: {error}"
    return CodecError(text, f"not_a_{type_name}", parts=parts)
