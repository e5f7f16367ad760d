# SPDX-License-Identifier: Apache-2.0
"""Convert Erlang and Elixir terms to the Python values that catalog field types specify.

| term                             | Python value                                        |
| -------------------------------- | --------------------------------------------------- |
| `nil`, `undefined`               | None, or omitted if the field is optional           |
| another atom, or a module        | a string, without the `Elixir.` prefix              |
| a binary                         | a string, or bytes if it isn't valid UTF-8          |
| a binary in a `bytes` field      | bytes                                               |
| a charlist                       | a string, in a `string` field                       |
| `:ok`, `{:ok, v}`, `{:error, r}` | `Ok(...)` or `Error(...)`, in a `result` field      |
| an exception                     | an exception whose class has the same name          |
| a pid or a reference             | a string such as `<0.102.0>`                        |
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from traceback import FrameSummary, StackSummary
from typing import Any, Final

from heliograph import Error, Ok
from heliograph.beam.errors import NodeError
from heliograph.erlang import Atom, Export, Fun, Reference, Term, decode
from heliograph.erlang._text import format_term

__all__ = [
    "ABSENT",
    "NOTHING",
    "Convert",
    "converter",
    "matching_terms",
    "nanoseconds",
    "not_nullable",
    "operation",
    "packed",
    "samples",
    "unknown_exception",
]

type Convert = Callable[[Term], Any]

ABSENT: Final = Atom("")
"""The placeholder that the tap sends for a missing value."""

NOTHING: Final = frozenset({"nil", "undefined"})
_MAX_EXCEPTION_CLASSES: Final = 256
_MAX_FORMATTED_CHARS: Final = 2048
_MAX_STRING_BYTES: Final = 2048
"""The length to which the tap truncates a binary."""


_classes: dict[str, type[NodeError]] = {}


def _create_exception(name: str, text: str = "") -> NodeError:
    error_class = _classes.get(name)
    if error_class is None:
        # Bound the cache, because a node can send any number of distinct names.
        has_capacity = len(_classes) < _MAX_EXCEPTION_CLASSES
        error_class = type(
            name if has_capacity else "_OTHER", (NodeError,), {"__module__": "builtins"}
        )
        if has_capacity:
            _classes[name] = error_class
    return error_class(text) if text else error_class()


def unknown_exception() -> NodeError:
    """Return a placeholder for an exception of unknown type."""
    return _create_exception("_OTHER")


def _decode_if_text(binary: bytes) -> str | bytes:
    """Decode a binary as UTF-8, or return it unchanged if it isn't valid UTF-8."""
    try:
        return binary.decode()
    except UnicodeDecodeError:
        return binary


def _to_string(term: Term) -> object:
    """Convert the value of a `string` field."""
    if type(term) is bytes:
        try:
            return term.decode()
        except UnicodeDecodeError as error:
            # The tap truncates long strings, possibly in the middle of a character.
            is_truncated = (
                len(term) == _MAX_STRING_BYTES and error.reason == "unexpected end of data"
            )
            return term[: error.start].decode() if is_truncated else term
    if type(term) is Atom:
        return None if term in NOTHING else term.removeprefix("Elixir.")
    if type(term) is bool:
        return "true" if term else "false"
    if type(term) is list:
        try:
            return "".join(map(chr, term))
        except TypeError, ValueError, OverflowError:
            pass
    return format_term(term, limit=_MAX_FORMATTED_CHARS)


def _to_builtin(term: Term) -> Any:
    """Convert a term to built-in Python types."""
    if type(term) is int:
        return term
    if type(term) is bytes:
        return _decode_if_text(term)
    if type(term) is Atom:
        return None if term in NOTHING else term.removeprefix("Elixir.")
    if type(term) is list:
        return [_to_builtin(element) for element in term]
    if type(term) is tuple:
        return tuple([_to_builtin(element) for element in term])
    if isinstance(term, Fun | Export):
        # Omit a closure's captured variables, which may be sensitive.
        return f"fun {term.module}:{getattr(term, 'function', '...')}"
    if isinstance(term, Mapping):
        try:
            return {_to_builtin(key): _to_builtin(value) for key, value in term.items()}
        except TypeError:
            return format_term(term, limit=_MAX_FORMATTED_CHARS)
    if term is None or type(term) is float or type(term) is bool:
        return term
    return format_term(term, limit=_MAX_FORMATTED_CHARS)


def operation(term: Term) -> object:
    """Convert a `telemetry_span_context`, which is usually a reference, to a hashable value."""
    if type(term) is Reference:
        return term
    context = _to_builtin(term)
    try:
        hash(context)
    except TypeError:  # it is, or contains, a map or a list
        return repr(context)
    return context


def _to_bytes(term: Term) -> object:
    """Convert the value of a `bytes` field."""
    return term if type(term) is bytes else _to_builtin(term)


def _list_of(convert: Convert) -> Convert:
    """Return the converter of an array field, given that of its elements."""
    return lambda term: [*map(convert, term)] if type(term) is list else _to_builtin(term)


def _to_result(term: Term) -> object:
    match term:
        case "ok" | ("ok",):
            return Ok()
        case ("ok", value):
            return Ok(_to_builtin(value))
        case "error":
            return Error(None)
        case ("error", reason, *_):
            return Error(_to_reason(reason))
        case {"__exception__": True}:
            return Error(_to_exception(term))
        case _:
            return _to_builtin(term)


def _to_reason(term: Term) -> object:
    """Convert an error reason to an exception if it is an Elixir exception, else to a value."""
    match term:
        case (Atom() as name, bytes() | Atom()) if name.startswith("Elixir."):
            return _to_exception(term)
        case {"__exception__": True}:
            return _to_exception(term)
        case _:
            return _to_builtin(term)


def _to_exception(term: Term) -> NodeError:
    """Convert an `exception` field. The tap sends the class name and, optionally, the message."""
    match term:
        case {"__struct__": Atom() as name, "message": bytes() as text} | (
            Atom() as name,
            bytes() as text,
        ):
            return _create_exception(
                name.removeprefix("Elixir.") or "_OTHER", str(_to_string(text))
            )
        case {"__struct__": Atom() as name} | (Atom() as name, _) | (Atom() as name):
            return _create_exception(name.removeprefix("Elixir.") or "_OTHER")
        case _:
            return unknown_exception()


def _to_stack_summary(term: Term) -> StackSummary:
    """Convert a stack trace to Python's order, with the most recent call last."""
    summary = StackSummary()
    for frame in reversed(term) if isinstance(term, list) else ():
        match frame:
            case (Atom() as module, Atom() as function, int(arity), file, line):
                name = f"{function}/{arity}"
                filename = module.removeprefix("Elixir.")
                if type(file) is bytes:
                    name = f"{filename}.{name}"
                    filename = file.decode(errors="replace")
                number = line if type(line) is int else 0
                summary.append(FrameSummary(filename, number, name, lookup_line=False, line=""))
    return summary


def nanoseconds(frequency: int) -> Convert:
    """Return a converter from `frequency` units per second to nanoseconds."""

    def convert(term: Term) -> object:
        if type(term) is int:
            return term * 1_000_000_000 // frequency
        if type(term) is float:
            return round(term * 1_000_000_000 / frequency)
        return _to_builtin(term)

    return _to_builtin if frequency == 1_000_000_000 else convert


def not_nullable(convert: Convert) -> Convert:
    """Wrap a converter for a field in which `nil` and `undefined` are ordinary names."""
    return lambda term: str(term) if type(term) is Atom and term in NOTHING else convert(term)


def packed(convert: Convert) -> Convert:
    """Wrap a converter for values that the tap encodes separately unless they are simple."""
    return lambda term: convert(decode(term) if type(term) is bytes else term)


def samples(term: Term) -> Mapping[str, Any]:
    """Convert the metadata samples that the tap collects for drafting a catalog."""
    fields = term if isinstance(term, Mapping) else {}
    return {
        str(key): _to_result(value) if isinstance(value, tuple) else _to_builtin(value)
        for key, value in fields.items()
    }


def matching_terms(values: Iterable[str | int | float | bool]) -> list[Term]:
    """Return every Erlang term that a filter on these values should match."""
    terms: list[Term] = []
    for value in values:
        if isinstance(value, str):
            terms += [value.encode(), Atom(value), Atom(f"Elixir.{value}")]
            if value in {"true", "false"}:
                terms.append(value == "true")
        elif isinstance(value, bool):
            terms.append(value)
        else:
            terms += [value, float(value)]
            if value == int(value):
                terms.append(int(value))
    return terms


_CONVERTERS: Final[Mapping[str, Convert]] = {
    "string": _to_string,
    "string[]": _list_of(_to_string),
    "bytes": _to_bytes,
    "bytes[]": _list_of(_to_bytes),
    "result": _to_result,
    "exception": _to_exception,
    "stacktrace": _to_stack_summary,
}
"""The converter for each field type. All other types use `_to_builtin`."""


def converter(kind: str) -> Convert:
    """Return the converter for a field type."""
    return _CONVERTERS.get(kind, _to_builtin)
