# SPDX-License-Identifier: Apache-2.0
"""Checks of names, handlers and ids, and the errors for those that are refused."""

from __future__ import annotations

import sys

TYPE_CHECKING = False  # what typing.TYPE_CHECKING is, without the import
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from types import CodeType
    from typing import Any, Final

# The flags of a code object that inspect names, without importing it.
_VARARGS: Final = 0x04
GENERATOR: Final = 0x20
COROUTINE: Final = 0x80
ASYNC_GENERATOR: Final = 0x200

_SEGMENT: Final = "abcdefghijklmnopqrstuvwxyz0123456789_"


class EventNameError(ValueError):
    """An event name is not made of dotted segments `[a-z][a-z0-9_]*`."""


class HandlerExistsError(ValueError):
    """A handler id is taken; ids are unique in a dispatcher, whatever the event."""


class HandlerNotFoundError(LookupError):
    """No handler is attached under an id."""


def check_name(name: object, what: str = "event name") -> str:
    """Return `name` if it is well-formed."""
    if not isinstance(name, str):
        fix = ""
        handled = getattr(name, "name", None)  # of a handle, such as ORDER_PLACED
        if isinstance(name, (list, tuple)) and all(isinstance(part, str) for part in name):
            fix = f"; write {'.'.join(name)!r}"
        elif isinstance(handled, str):
            fix = f"; write its name, {handled!r}"
        raise TypeError(f"{what} {name!r} is not a string{fix}")
    for segment in name.split("."):
        # A segment begins with a letter. `strip` leaves an empty text if all characters are
        # allowed.
        if not segment or not "a" <= segment[0] <= "z" or segment.strip(_SEGMENT):
            fix = "; patterns need a catalog, as in heliograph.catalog.load().attach"
            fix = fix if "*" in name else ""
            raise EventNameError(
                f"{what} {name!r} is malformed at {segment!r}: it must be segments of a-z, 0-9 "
                "and _, each beginning with a letter, joined by dots, such as 'shop.order.placed'"
                f"{fix}"
            )
    return name


def check_names(events: Iterable[object], what: str) -> tuple[str, ...]:
    """Return several names, each once, if all are well-formed."""
    if isinstance(events, str):
        raise TypeError(
            f"attach_many takes several event names, not the string {events!r}; "
            "use attach for a single event"
        )
    try:
        given = iter(events)
    except TypeError:
        raise TypeError(
            f"attach_many takes several event names, not {events!r}; give it a list of them"
        ) from None
    names = tuple(dict.fromkeys([check_name(name) for name in given]))
    if not names:
        raise ValueError(f"attach_many: no events for {what}; name at least one")
    return names


def check_callable(function: object, what: str, *arguments: str) -> None:
    """Refuse a function that can't be called with these arguments, or would do nothing."""
    if not callable(function):
        raise TypeError(f"{what} is not callable: {function!r}")
    if makes_callables(function):
        # Each event would make an object, which does nothing until it is called.
        name = getattr(function, "__name__", "")
        raise TypeError(f"{what} is the class {name}; pass an object of it, such as {name}()")
    if code_flags(function) & (COROUTINE | ASYNC_GENERATOR | GENERATOR):
        raise TypeError(
            f"{what} is a coroutine or generator function, which would never run: {function!r}; "
            "pass a plain function, or consume events with heliograph.stream"
        )
    if not takes(function, len(arguments)):
        raise TypeError(
            f"{what} can't be called with {len(arguments)} arguments: {function!r}; "
            f"let it take {', '.join(arguments)}"
        )


def makes_callables(function: object) -> bool:
    """Return whether it is a class whose objects can be called, so that one of them is meant."""
    return isinstance(function, type) and any("__call__" in vars(each) for each in function.__mro__)


def config_check(handler: object) -> Callable[[Any], object] | None:
    """Return the handler's own check of its configuration, `check_config`, if it has one.

    A function has it as an attribute, an object as a method. The check of a mock is ignored: a mock
    has every attribute.
    """
    check: Callable[[Any], object] | None = getattr(handler, "__dict__", {}).get("check_config")
    if check is None and hasattr(type(handler), "check_config"):
        check = handler.check_config  # type: ignore[attr-defined]  # the line above has looked
    return check


def check_config(handler: object, config: object, what: str) -> None:
    """Let a handler refuse a configuration that can never work.

    An `OSError` is only logged: a folder that is missing now may be there later.
    """
    check = config_check(handler)
    if check is None:
        return
    try:
        check(config)
    except OSError as error:
        import logging

        logging.getLogger("heliograph").error("%s: %s", what, error.strerror or error)


def check_handler_id(handler_id: object) -> None:
    """Refuse an id that can't be looked up."""
    try:
        hash(handler_id)
    except TypeError:
        raise TypeError(
            f"handler id {handler_id!r} is not hashable; use a string or a tuple"
        ) from None


def check_policy(on_failure: object, what: str, *allowed: str) -> None:
    """Refuse an `on_failure` that is not among the allowed ones."""
    if on_failure not in allowed:
        *others, last = map(repr, allowed)
        raise ValueError(
            f"{what}: on_failure is {on_failure!r}; it must be {', '.join(others)} or {last}"
        )


def takes(function: Any, count: int) -> bool:
    """Return whether `function` can be called with so many positional arguments.

    A builtin or a class has no Python code to look at; the answer is yes.
    """
    bound = 0
    named: set[str] = set()
    for _ in range(8):  # bounded as in `code_flags`
        code: CodeType | None = getattr(function, "__code__", None)
        if code is not None:
            bound += getattr(function, "__self__", None) is not None
            positional = code.co_varnames[: code.co_argcount]
            if bound + count > len(positional) and not code.co_flags & _VARARGS:
                return False
            others = code.co_varnames[code.co_argcount :][: code.co_kwonlyargcount]
            defaults = {*positional[len(positional) - len(function.__defaults__ or ()) :]}
            known = defaults.union(function.__kwdefaults__ or (), named)
            given, left = positional[bound : bound + count], positional[bound + count :]
            return named.isdisjoint(given) and known.issuperset(left + others)
        partial = getattr(sys.modules.get("functools"), "partial", None)
        if partial is not None and isinstance(function, partial):
            bound += len(function.args)
            named.update(function.keywords)
            function = function.func
        elif isinstance(function, type):
            break
        else:
            function = function.__call__
    return True


def code_flags(function: Any) -> int:
    """Return the code flags of the code that a call of `function` would run."""
    # Limited: partials and callable objects may be nested without end.
    for _ in range(8):
        # A method has the flags of its function.
        code: CodeType | None = getattr(function, "__code__", None)
        if code is not None:
            return code.co_flags
        partial = getattr(sys.modules.get("functools"), "partial", None)
        if partial is not None and isinstance(function, partial):
            function = function.func
        else:
            function = getattr(type(function), "__call__", None)  # noqa: B004 - it is read, not asked for
    return 0
