# SPDX-License-Identifier: Apache-2.0
"""Signatures of the application's callables, read without evaluating their annotations.

An annotation may name something that only exists for type checkers, or trigger a lazy import.
`inspect.signature` evaluates annotations in every format, even `Format.STRING`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import partial
from types import FunctionType, MethodType
from typing import Any


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return a callable's signature without annotations. Raises as `inspect.signature` does."""
    return inspect.signature(_without_annotations(function))


def _without_annotations(function: Any) -> Any:
    """Return a callable with the same parameters. It is only meant to be inspected."""
    if isinstance(function, MethodType):
        return MethodType(_without_annotations(function.__func__), function.__self__)
    if hasattr(function, "__signature__"):
        return function
    if hasattr(function, "__wrapped__") and not isinstance(function, type):
        return _without_annotations(function.__wrapped__)
    if isinstance(function, partial):
        return partial(_without_annotations(function.func), *function.args, **function.keywords)
    if isinstance(function, FunctionType):
        return FunctionType(
            function.__code__,
            {},
            argdefs=function.__defaults__,
            closure=function.__closure__,
            kwdefaults=function.__kwdefaults__,
        )
    method = _find_python_method(type(function), "__call__")
    if isinstance(method, staticmethod):
        return _without_annotations(method)
    if method is None and isinstance(function, type):
        method = _find_python_method(function, "__new__", "__init__")
    return function if method is None else MethodType(_without_annotations(method), function)


def _find_python_method(cls: type, *names: str) -> object:
    """Return the first of these methods that a class or its bases define in Python, or None."""
    members = (vars(base).get(name) for base in cls.__mro__ for name in names)
    methods = (member for member in members if isinstance(member, FunctionType | staticmethod))
    return next(methods, None)
