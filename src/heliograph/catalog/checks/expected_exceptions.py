# SPDX-License-Identifier: Apache-2.0
"""Names of expected exceptions that can never match, such as a misspelt `TimeotError`."""

from __future__ import annotations

import builtins
import sys
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Final

from heliograph._util.files.problems import did_you_mean
from heliograph._util.libraries import find_loaded

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from heliograph.catalog.model import SpanSpec

# They act when they are imported: one opens a browser, the other prints a poem.
_JOKES: Final = frozenset({"antigravity", "this"})


def unknown_exceptions(span: SpanSpec) -> Iterator[str]:
    """Say which expected exceptions can't exist, each with the fix.

    Only Python's own are judged: others may belong to a package that is not installed here.
    """
    for name in span.expected:
        module, _, last = name.rpartition(".")
        if not module:
            if not _is_exception(getattr(builtins, name, None)):
                names = _exceptions(vars(builtins).items())
                fix = "write its module, too, as in json.JSONDecodeError"
                yield f"{name!r} is no built-in exception; {did_you_mean(name, names, fix)}"
        elif module.partition(".")[0] in sys.stdlib_module_names - _JOKES:
            with suppress(ImportError):  # a class within another one, or a module of another system
                known = _exceptions(vars(import_module(module)).items())
                if not _is_exception(find_loaded(name)):
                    fix = did_you_mean(last, known, "correct its name")
                    yield f"{module!r} has no exception {last!r}; {fix}"


def _is_exception(found: object) -> bool:
    return isinstance(found, type) and issubclass(found, BaseException)


def _exceptions(names: Iterable[tuple[str, object]]) -> list[str]:
    return [name for name, found in names if _is_exception(found)]
