# SPDX-License-Identifier: Apache-2.0
"""Keeps the former names of renamed parameters and attributes working.

Declare a former name as one more keyword-only parameter or attribute, so that type checkers accept
it too:

    @resolve_aliases
    def connect(*, ca_file: str | None = None, authority: str | None = alias("ca_file")): ...

    @resolve_aliases
    @dataclass(frozen=True)
    class Tls:
        ca_file: str = REQUIRED
        authority: str = alias("ca_file")

The function's body only ever receives the current name, and the dataclass only has the current
field. An attribute that is not a parameter needs no decorator.

A renamed class or function is simply assigned to its former name. The keys of files and the options
of commands take an `alias` argument, and environment variables are listed in `VARIABLE_ALIASES`.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Mapping
from functools import wraps
from inspect import Parameter
from typing import Any, Final, TypeVar, cast

_Target = TypeVar("_Target", bound=Callable[..., Any])

VARIABLE_ALIASES: Final[Mapping[str, str]] = {
    "HELIOGRAPH_AUTO_INSTRUMENT": "HELIOGRAPH_EVERYTHING",
    "HELIOGRAPH_DISK_BUFFER": "HELIOGRAPH_KEEP",
    "HELIOGRAPH_MULTIPROCESS_DIR": "HELIOGRAPH_WORKERS",
}
"""The former name of each renamed environment variable."""


class Alias:
    """A former name: the default of a parameter, or a descriptor that forwards an attribute."""

    def __init__(self, current_name: str) -> None:
        self.current_name = current_name

    def __repr__(self) -> str:
        return f"<alias of {self.current_name}>"

    def __set_name__(self, owner: type, name: str) -> None:
        # The annotation is only for type checkers. `dataclass` would turn it into a field.
        vars(owner).get("__annotations__", {}).pop(name, None)

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self if instance is None else getattr(instance, self.current_name)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self.current_name, value)


class _Required:
    def __repr__(self) -> str:
        return "<required>"


REQUIRED: Final[Any] = _Required()
"""The default of a required parameter that has an alias.

Without a default, type checkers would reject calls that use the alias.
"""


def alias(current_name: str) -> Any:
    """Declare a parameter or an attribute as the former name of `current_name`."""
    return Alias(current_name)


def resolve_aliases(target: _Target, *, hint: str = "") -> _Target:
    """Make a synchronous function or a dataclass accept its aliases as keyword arguments.

    A call raises `TypeError` if it passes different values for a parameter and its alias. For a
    function, `hint` replaces the list of parameters in the error for an unknown keyword.
    """
    if isinstance(target, type):
        _add_aliases_to_initializer(target)
        return target
    signature = inspect.signature(target)
    return cast("_Target", _translate_arguments(target, signature, hint))


def _add_aliases_to_initializer(cls: Any) -> None:
    signature = inspect.signature(cls.__init__)
    parameters = dict(signature.parameters)
    for base in cls.__mro__:
        for name, member in vars(base).items():
            if isinstance(member, Alias) and member.current_name in parameters:
                parameters[name] = Parameter(name, Parameter.KEYWORD_ONLY, default=member)
    signature = signature.replace(parameters=list(parameters.values()))
    cls.__init__ = _translate_arguments(cls.__init__, signature)
    cls.__init__.__signature__ = signature


def _translate_arguments(
    function: Callable[..., Any], signature: inspect.Signature, hint: str = ""
) -> Callable[..., Any]:
    parameters = signature.parameters.values()
    current_names = {
        parameter.name: parameter.default.current_name
        for parameter in parameters
        if isinstance(parameter.default, Alias)
    }
    required_names = [parameter.name for parameter in parameters if parameter.default is REQUIRED]
    positional_names = [
        parameter.name
        for parameter in parameters
        if parameter.kind in {Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD}
    ]
    description = f"{function.__qualname__.removesuffix('.__init__')}()"

    @wraps(function)
    def call_with_current_names(*args: Any, **kwargs: Any) -> Any:
        positional = dict(zip(positional_names, args, strict=False))
        for former_name, current_name in current_names.items():
            if former_name not in kwargs:
                continue
            value = kwargs.pop(former_name)
            passed = positional | kwargs
            if current_name not in passed or _is_called_by_replace():
                kwargs[current_name] = value
            elif passed[current_name] is not value and passed[current_name] != value:
                raise TypeError(
                    f"{description} got different values for {current_name!r} and its former "
                    f"name {former_name!r}; pass only {current_name!r}"
                )
        for name in required_names:
            if name not in positional and name not in kwargs:
                _reject_unknown_keywords(description, signature, kwargs, hint)
                raise TypeError(f"{description} missing required argument: {name!r}")
        try:
            return function(*args, **kwargs)
        except TypeError:
            _reject_unknown_keywords(description, signature, kwargs, hint)
            raise

    return call_with_current_names


def _reject_unknown_keywords(
    description: str, signature: inspect.Signature, keywords: Mapping[str, object], hint: str
) -> None:
    """Raise a `TypeError` with a hint for an unknown keyword. Only failed calls pay for this."""
    from difflib import get_close_matches  # slow to import

    known = []
    for name, parameter in signature.parameters.items():
        if parameter.kind is Parameter.VAR_KEYWORD:
            return
        is_keyword = parameter.kind in {Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY}
        if is_keyword and name != "self" and not isinstance(parameter.default, Alias):
            known.append(name)
    for name in keywords:
        if name not in known:
            nearest = get_close_matches(name, known, n=1)
            overview = hint or f"it takes {', '.join(known)}"
            fix = f"did you mean {nearest[0]!r}? {hint}".rstrip() if nearest else overview
            message = f"{description} got an unexpected keyword argument {name!r}; {fix}"
            raise TypeError(message) from None


def _is_called_by_replace() -> bool:
    """Return whether `dataclasses.replace` is calling the decorated initializer.

    It passes the original value of every field alongside a change that uses the alias, which is not
    a conflict.
    """
    caller = sys._getframe(2)
    return caller.f_globals.get("__name__") == "dataclasses"
