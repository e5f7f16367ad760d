# SPDX-License-Identifier: Apache-2.0
"""The codec registry, which resolves a mapping's codec name and options to its functions."""

import datetime as dt
import enum
from collections.abc import Callable
from collections.abc import Mapping as MappingOf
from functools import partial
from itertools import takewhile
from typing import Any, Final, NamedTuple, get_args, overload

from heliograph._util.files.problems import did_you_mean
from heliograph._util.lazy_patterns import lazy_pattern
from heliograph._util.signatures import signature_of
from heliograph.modboss.codecs._arrays import Array
from heliograph.modboss.codecs._base import Codec, Compiled, Endian, RegisterCodec
from heliograph.modboss.codecs._bits import BitField, Bits, Boolean, Part, Raw
from heliograph.modboss.codecs._dates_and_times import Date, DateTime, Timestamp
from heliograph.modboss.codecs._enums_and_flags import Choice, Enumeration, NamedFlags
from heliograph.modboss.codecs._numbers import (
    Bcd,
    FloatName,
    IntName,
    SignedInt,
    UnsignedInt,
    floating,
    integer,
)
from heliograph.modboss.codecs._strings import (
    Ascii,
    Bytes,
    Eui48,
    IPv4,
    IPv6,
    Mac,
    Text,
    Utf8,
    Utf16,
)
from heliograph.modboss.errors import (
    CodecError,
    CodecOptionError,
    UnknownCodecError,
    shown,
)


class Nullable[T](RegisterCodec[T | None]):
    """Wraps a codec so that sentinel values decode to None.

    A sentinel is either a value written as a string, or the integer formed by all of the value's
    registers. None is encoded as the first sentinel.

    Args:
        codec: The codec to wrap.
        missing: One or more sentinels.
        parse: Converts a string to a value that the codec can encode. None for string codecs.

    Attributes:
        unmatchable: The string sentinels that are not values of the codec.
    """

    def __init__(
        self, codec: RegisterCodec[T], missing: Any, parse: Callable[[str], Any] | None = None
    ) -> None:
        self.name: str = codec.name
        self.registers: int | None = codec.registers
        self.unmatchable: list[str] = []
        self._codec = codec
        self._parse = parse
        self._missing = list(missing) if isinstance(missing, list | tuple) else [missing]
        self._missing_values: dict[str, Any] = {}
        for sentinel in self._missing:
            if isinstance(sentinel, str):
                try:
                    self._missing_values[sentinel] = self._parse_sentinel(sentinel)
                except CodecError, ValueError:
                    self.unmatchable.append(sentinel)
            elif type(sentinel) is not int or sentinel < 0:
                text = f"missing is {shown(sentinel)}; expected a non-negative integer or a string"
                raise ValueError(text)

    def _parse_sentinel(self, text: str) -> Any:
        """Return a string sentinel as the codec would decode it, such as with its time zone."""
        if self._parse is None:
            return text
        size = 2 * (self.registers or 2)  # a timestamp has no fixed size
        return self._codec.from_bytes(self._codec.to_bytes(self._parse(text), size))

    def fitted(self, count: int) -> Codec[T | None]:
        fitted: Any = self._codec.fitted(count)
        for sentinel in self._missing:
            if not isinstance(sentinel, str) and sentinel >= 1 << 16 * count:
                raise ValueError(f"missing is {sentinel}, which {count} registers cannot hold")
        return Nullable(fitted, self._missing, self._parse)

    def to_bytes(self, value: Any, size: int, /) -> bytes:
        if value is None:
            first = self._missing[0]
            if not isinstance(first, str):
                return int.to_bytes(first, size, "big")
            value = self._missing_values.get(first, first)
        return self._codec.to_bytes(value, size)

    def from_bytes(self, data: bytes, /) -> T | None:
        if int.from_bytes(data, "big") in self._missing:
            return None
        value = self._codec.from_bytes(data)
        return None if value in self._missing_values.values() else value


_ORDER_OPTIONS: Final = frozenset({"word_order", "byte_order"})
_NUMBER_OPTIONS: Final = frozenset({"scale", "offset", "missing", "minimum", "maximum"})
_TEXT_OPTIONS: Final = frozenset({"byte_order", "pad"})
_CALENDAR_OPTIONS: Final = frozenset({"parts", "encoding"})
_INTEGER_INTERPRETATIONS: Final[dict[str, Callable[..., Codec[Any]]]] = {
    "bit": Part,
    "enum": Choice,
    "flags": NamedFlags,
    "bits": BitField,
}
"""The options that reinterpret an integer, and the codec that each one selects."""

_EXTRA_OPTIONS: Final = {"bit": {"enum", "unlisted", "scale", "offset"}, "enum": {"unlisted"}}
"""The additional options that some of those codecs accept."""

CODEC_OPTIONS: Final = frozenset(
    {
        *_ORDER_OPTIONS,
        *_NUMBER_OPTIONS,
        *_INTEGER_INTERPRETATIONS,
        *_CALENDAR_OPTIONS,
        "pad",
        "unlisted",
        "zone",
    }
)
"""The mapping options that are passed to the codec."""


class _CodecEntry(NamedTuple):
    make: Callable[..., Codec[Any]]
    options: frozenset[str] = frozenset()


def _nullable_entry(
    factory: Callable[..., RegisterCodec[Any]],
    options: frozenset[str],
    parse: Callable[[str], Any] | None = None,
) -> _CodecEntry:
    """Create a registry entry that adds the `missing` option to a codec that lacks it."""

    def create(missing: Any = None, **codec_options: Any) -> Codec[Any]:
        codec = factory(**codec_options)
        return codec if missing is None else Nullable(codec, missing, parse)

    return _CodecEntry(create, options | {"missing"})


_CODECS: Final[dict[str, _CodecEntry]] = {
    "raw": _CodecEntry(Raw),
    "boolean": _CodecEntry(Boolean),
    "unsigned_int": _CodecEntry(UnsignedInt),
    "signed_int": _CodecEntry(SignedInt),
    "ascii": _nullable_entry(Ascii, _TEXT_OPTIONS),
    **{
        name: _CodecEntry(partial(integer, name), _ORDER_OPTIONS | _NUMBER_OPTIONS)
        for name in get_args(IntName)
    },
    **{
        name: _CodecEntry(partial(floating, name), _ORDER_OPTIONS | _NUMBER_OPTIONS)
        for name in get_args(FloatName)
    },
    "bcd": _CodecEntry(Bcd, _ORDER_OPTIONS | _NUMBER_OPTIONS),
    "text": _nullable_entry(Text, _TEXT_OPTIONS | {"encoding"}),
    "utf8": _nullable_entry(Utf8, _TEXT_OPTIONS),
    "utf16": _nullable_entry(Utf16, _TEXT_OPTIONS),
    "bytes": _nullable_entry(Bytes, _ORDER_OPTIONS),
    "bits": _CodecEntry(Bits),
    "date": _nullable_entry(Date, _CALENDAR_OPTIONS, dt.date.fromisoformat),
    "datetime": _nullable_entry(DateTime, _CALENDAR_OPTIONS | {"zone"}, dt.datetime.fromisoformat),
    "timestamp": _nullable_entry(Timestamp, _ORDER_OPTIONS, dt.datetime.fromisoformat),
    "ipv4": _nullable_entry(IPv4, _ORDER_OPTIONS, str),
    "ipv6": _nullable_entry(IPv6, _ORDER_OPTIONS, str),
    "mac": _nullable_entry(Mac, _ORDER_OPTIONS, str),
    "eui48": _CodecEntry(Eui48, _ORDER_OPTIONS),
}

NAMES: Final = tuple(_CODECS)
"""Names of the built-in codecs; `NAME[]` and `NAME[3]` are arrays of them."""

_FLOATS: Final = frozenset(get_args(FloatName))

_ARRAY: Final = lazy_pattern(r"(\w+)\[([0-9]{0,5})\]")


def codec(name: str, **options: Any) -> Codec[Any]:
    """Create a built-in codec by name, for use in arrays and custom codecs.

    Args:
        name: The codec's name, such as `float32`, or `float32[]` for an array.
        options: The codec's options, such as `word_order` or `scale`.

    Raises:
        UnknownCodecError: There is no codec with this name.
        CodecOptionError: An option is unsupported or has an invalid value.
    """
    return create_builtin_codec(name, options, {})


@overload
def array(element: IntName, length: int | None = None, **options: Endian) -> Array[int]: ...


@overload
def array(element: FloatName, length: int | None = None, **options: Endian) -> Array[float]: ...


@overload
def array(element: str, length: int | None = None, **options: Any) -> Array[Any]: ...


def array(element: str, length: int | None = None, **options: Any) -> Array[Any]:
    """Create an array of a built-in codec, with an element type that type checkers can infer.

    Like any codec object, it ignores the schema's `word_order` and `byte_order`, so pass them here.

    Args:
        element: The name of the elements' codec.
        length: The number of elements. Defaults to as many as fit in the mapping.
        options: Options for the elements' codec.

    Raises:
        UnknownCodecError: There is no codec with this name.
        CodecOptionError: An option is unsupported or has an invalid value.
        ValueError: The element has no fixed size, or the length is less than 1.
    """
    element_codec = create_builtin_codec(element, options, {})
    array_codec = Array(element_codec, length)
    orders = _ORDER_OPTIONS & _CODECS[element].options if element in _CODECS else frozenset()
    if element_codec.registers == 1:
        orders -= {"word_order"}
    array_codec.unspecified_orders = orders.difference(options)
    return array_codec


def create_builtin_codec(
    codec_spec: str | type[enum.Enum] | None,
    options: MappingOf[str, Any],
    defaults: MappingOf[str, Any],
) -> Codec[Any]:
    """Create a built-in codec from a mapping's definition.

    `codec_spec` is a codec name, an `Enum` or `Flag` class, or None to infer the codec from
    the options (`raw` by default). The codec must support all `options`; unsupported
    `defaults` are ignored.
    """
    if isinstance(codec_spec, type):
        return _instantiate_codec(
            codec_spec.__name__,
            _CodecEntry(partial(Enumeration, codec_spec), _ORDER_OPTIONS | {"missing", "unlisted"}),
            options,
            defaults,
        )
    if codec_spec == "boolean" and isinstance(options.get("bit"), int) and "enum" not in options:
        codec_spec = None  # a single bit is a boolean without a codec too
    for option in [key for key in _INTEGER_INTERPRETATIONS if key in options]:
        base = {} if codec_spec is None else {"base": codec_spec}
        if codec_spec is not None and codec_spec not in get_args(IntName):
            text = f"{option} applies to integers such as uint16, not to {codec_spec}"
            raise CodecOptionError(codec_spec, {option: text})
        allowed = _ORDER_OPTIONS | {option, "missing"} | _EXTRA_OPTIONS.get(option, set())
        entry = _CodecEntry(partial(_INTEGER_INTERPRETATIONS[option], **base), allowed)
        return _instantiate_codec(option, entry, options, defaults, first=option)
    name = "raw" if codec_spec is None else codec_spec
    if array := _ARRAY.fullmatch(name):
        element, length = array.groups()
        entry = _create_entry(element)
        try:
            return Array(
                _instantiate_codec(element, entry, options, defaults),
                int(length) if length else None,
            )
        except CodecOptionError:
            raise
        except ValueError as error:
            raise CodecOptionError(name, {"codec": str(error)}) from None
    return _instantiate_codec(name, _create_entry(name), options, defaults)


def _create_entry(name: str) -> _CodecEntry:
    try:
        return _CODECS[name]
    except KeyError:
        raise UnknownCodecError(f"there is no codec {shown(name)}") from None


def _instantiate_codec(
    name: str,
    entry: _CodecEntry,
    options: MappingOf[str, Any],
    defaults: MappingOf[str, Any],
    first: str | None = None,
) -> Codec[Any]:
    """Instantiate a codec with its options, or raise one error that lists all invalid options."""
    problems = {
        option: f"{name} takes no {option}" for option in options if option not in entry.options
    }
    if entry.make is Raw:
        for option in _NUMBER_OPTIONS.intersection(problems):
            problems[option] += "; set a numeric codec, such as `codec: uint16`"
    supported = {option: value for option, value in options.items() if option in entry.options}
    supported |= {
        option: value
        for option, value in defaults.items()
        if option in entry.options
        and option not in options
        and (option != "missing" or name in _FLOATS)
    }
    # The definition of an enum, flags or a bit field is the codec's first positional argument.
    positional = () if first is None else (supported.pop(first),)
    try:
        instance = entry.make(*positional, **supported)
    except ValueError as error:
        # Try each option separately, so that one invalid option doesn't hide another.
        if base_problem := _find_option_error(entry, positional, {}):
            problems[first or "codec"] = base_problem
        else:
            problems |= {
                option: text
                for option, value in supported.items()
                if (text := _find_option_error(entry, positional, {option: value}))
            } or {", ".join(supported): str(error)}
        raise CodecOptionError(name, problems) from None
    if problems:
        raise CodecOptionError(name, problems)
    return instance


def _find_option_error(
    entry: _CodecEntry, positional: tuple[Any, ...], options: dict[str, Any]
) -> str | None:
    """Return the error message for these options, or None if they are valid."""
    try:
        entry.make(*positional, **options)
    except ValueError as error:
        return str(error)
    return None


# -- Codecs and their functions --------------------------------------------------------------------


class Function(NamedTuple):
    """The encode or decode function of a codec."""

    name: str
    call: Callable[..., Any] | None
    """None if the function is missing or does not accept one or two arguments."""
    takes_metadata: bool = False
    error_message: str = ""
    """The error message that explains why `call` is None."""


class Resolved(NamedTuple):
    """A codec together with its encode and decode functions."""

    codec: Any
    name: str
    encoder: Function
    decoder: Function
    aliased: Codec[Any] | None = None
    """The codec object behind a name that was registered with `codecs=`."""

    @property
    def registers(self) -> int | None:
        """The number of registers per value, or None if the codec doesn't specify it."""
        codec = self.codec if self.aliased is None else self.aliased
        return codec.registers if isinstance(codec, Codec) else None

    def fitted(self, count: int) -> Resolved:
        """Return the codec specialized for a mapping of `count` addresses."""
        if self.aliased is not None:
            fitted = _resolve_object(self.aliased.fitted(count))
            return self._replace(encoder=fitted.encoder, decoder=fitted.decoder)
        return _resolve_object(self.codec.fitted(count)) if isinstance(self.codec, Codec) else self

    def compiled(self, count: int) -> Compiled:
        """Return the `struct` format code and post-processing function for `count` registers."""
        if isinstance(self.codec, Codec) and not _overrides_compiled_decoding(type(self.codec)):
            return self.codec.compiled(count)
        return None, None


def is_builtin(codec_class: type) -> bool:
    """Return whether a codec class is heliograph's, as opposed to an application's subclass."""
    return codec_class.__module__.startswith("heliograph.")


def _overrides_compiled_decoding(codec_class: type) -> bool:
    """Return whether a custom class overrides a method that its inherited `compiled` bypasses."""
    overridden: set[str] = set()
    for cls in takewhile(lambda cls: "compiled" not in vars(cls), codec_class.__mro__):
        if not is_builtin(cls):
            overridden.update(vars(cls))
    return "decode" in overridden or "from_bytes" in overridden


def resolve(
    codec_spec: Any,
    options: MappingOf[str, Any],
    defaults: MappingOf[str, Any],
    methods: Callable[[str], Any],
) -> Resolved:
    """Resolve a mapping's codec argument, or raise `TypeError` if it is not a valid codec.

    `codec_spec` is None (inferred from the options, `raw` by default), a name, an enum class, or an
    object with `encode` and `decode` methods. A name refers to the schema's `encode_NAME` and
    `decode_NAME` methods, which `methods` looks up, or failing that to a built-in codec. The codec
    must support all `options`; unsupported `defaults` are ignored.
    """
    if codec_spec is None or (isinstance(codec_spec, type) and issubclass(codec_spec, enum.Enum)):
        return _resolve_object(create_builtin_codec(codec_spec, options, defaults))
    if isinstance(codec_spec, str):
        encode = methods(f"encode_{codec_spec}")
        decode = methods(f"decode_{codec_spec}")
        if encode is None and decode is None:
            try:
                return _resolve_object(create_builtin_codec(codec_spec, options, defaults))
            except UnknownCodecError:
                return _resolve_unknown_name(codec_spec)
        _reject_options(codec_spec, options, "is the schema's own codec, which takes no {}")
        return Resolved(
            codec_spec,
            codec_spec,
            _inspect_function(
                f"encode_{codec_spec}", encode, f"the schema has no encode_{codec_spec}"
            ),
            _inspect_function(
                f"decode_{codec_spec}", decode, f"the schema has no decode_{codec_spec}"
            ),
            _find_codec_object(encode, decode),
        )
    if isinstance(codec_spec, type):
        raise TypeError(f"codec is the class {codec_spec.__name__}; pass an instance of it")
    encode = getattr(codec_spec, "encode", None)
    decode = getattr(codec_spec, "decode", None)
    # `bytes` has a `decode` method too, but is not a codec.
    if isinstance(codec_spec, bytes | bytearray) or not (callable(encode) or callable(decode)):
        text = f"codec is {shown(codec_spec)}; expected a codec name or an object that can decode"
        raise TypeError(text)
    resolved = _resolve_object(codec_spec)
    _reject_options(resolved.name, options, "exists already; set {} when you create it")
    return resolved


def _find_codec_object(encode: Any, decode: Any) -> Codec[Any] | None:
    """Return the `Codec` whose methods these two functions are, if there is one."""
    owner = getattr(decode, "__self__", None)
    if isinstance(owner, Codec) and (encode, decode) == (owner.encode, owner.decode):
        return owner
    return None


def _resolve_object(codec: Any) -> Resolved:
    if isinstance(codec, Codec):  # the signatures are known, so skip the inspection
        return Resolved(
            codec,
            codec.name,
            Function("encode", codec.encode, takes_metadata=True),
            Function("decode", codec.decode, takes_metadata=True),
        )
    name = type(codec).__name__
    return Resolved(
        codec,
        name,
        _inspect_function("encode", getattr(codec, "encode", None), f"codec {name} has no encode"),
        _inspect_function("decode", getattr(codec, "decode", None), f"codec {name} has no decode"),
    )


def _resolve_unknown_name(name: str) -> Resolved:
    fix = did_you_mean(name, NAMES)
    if name.lower() in {"str", "string"}:
        fix = "for a string, use ascii, utf8, utf16 or text"
    fix = f"; {fix}" if fix else ""
    encode = f"encode_{name}"
    decode = f"decode_{name}"
    missing_message = f"there is no built-in codec {shown(name)}, and the schema has no"
    return Resolved(
        name,
        name,
        Function(encode, None, error_message=f"{missing_message} {shown(encode)[1:-1]}{fix}"),
        Function(decode, None, error_message=f"{missing_message} {shown(decode)[1:-1]}{fix}"),
    )


def _reject_options(name: str, options: MappingOf[str, Any], reason: str) -> None:
    if options:
        problems = {option: f"codec {name} {reason.format(option)}" for option in options}
        raise CodecOptionError(name, problems)


def _inspect_function(name: str, call: Any, missing_message: str) -> Function:
    if call is None:
        return Function(name, None, error_message=missing_message)
    if not callable(call):
        return Function(name, None, error_message=f"{name} is not a function")
    try:
        signature = signature_of(call)
    except ValueError:  # a builtin without a signature
        return Function(name, call)
    if next(iter(signature.parameters), None) == "self":
        return Function(name, None, error_message=f"{name} takes self; make it a staticmethod")
    for count in (2, 1):
        try:
            signature.bind(*[None] * count)
        except TypeError:
            continue
        return Function(name, call, takes_metadata=count == 2)
    text = f"{name} must take (value) or (value, metadata)"
    return Function(name, None, error_message=text)
