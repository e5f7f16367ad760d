# SPDX-License-Identifier: Apache-2.0
"""Detect `expected` exception names that can never match, such as the typo `TimeotError`."""

from __future__ import annotations

import builtins
import sys
from collections.abc import Iterable, Iterator
from importlib import import_module
from typing import Final

from heliograph._util.files.problems import did_you_mean
from heliograph._util.libraries import find_loaded
from heliograph.catalog._model import SpanSpec

# Importing these has side effects: one opens a browser and the other prints a poem.
_UNSAFE_TO_IMPORT: Final = frozenset({"antigravity", "this"})


def unknown_exceptions(span: SpanSpec) -> Iterator[str]:
    """Yield an error message, with a hint, for each expected exception that doesn't exist.

    Only built-in and standard library exceptions are checked, because others may belong to a
    package that isn't installed here.
    """
    for name in span.expected:
        module, _, last = name.rpartition(".")
        if not module:
            if not _is_exception(getattr(builtins, name, None)):
                names = _exception_names(vars(builtins).items())
                fix = "qualify it with its module, as in json.JSONDecodeError"
                yield f"{name!r} is not a built-in exception; {did_you_mean(name, names, fix)}"
        elif module.partition(".")[0] in sys.stdlib_module_names - _UNSAFE_TO_IMPORT:
            try:
                members = vars(import_module(module))
            except ImportError as error:
                # Other import errors mean that the module isn't available on this platform.
                missing = error.name or ""
                is_misspelled = "." in missing and name.startswith(f"{missing}.")
                if is_misspelled and find_loaded(name) is None:  # it may be a nested class
                    yield f"there is no module {missing!r}; correct its name"
                continue
            if not _is_exception(find_loaded(name)):
                fix = did_you_mean(last, _exception_names(members.items()), "correct its name")
                yield f"{module!r} has no exception {last!r}; {fix}"


def _is_exception(value: object) -> bool:
    return isinstance(value, type) and issubclass(value, BaseException)


def _exception_names(names: Iterable[tuple[str, object]]) -> list[str]:
    return [name for name, value in names if _is_exception(value)]
