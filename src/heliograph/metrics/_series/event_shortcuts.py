# SPDX-License-Identifier: Apache-2.0
"""Code generation of shortcuts, which record an event without its mappings being built.

A shortcut has the same reads and updates as the handler in `event_functions`. Only the source of
the values differs: a call's keywords, or a span's duration and metadata. An event that reports a
failure or has an invalid value takes the general path. `_core.shortcuts` has the protocol.
"""

from __future__ import annotations

from collections.abc import Sequence
from types import FunctionType

from heliograph import Ok
from heliograph._core.context import bound
from heliograph._core.shortcuts import ShortcutRequest
from heliograph._core.spans import SPAN_CONTEXT
from heliograph.metrics._definitions import Definition, Tag
from heliograph.metrics._series.event_functions import (
    HandlerGenerator,
    bound_keys_of,
    supports_fast_path,
)
from heliograph.metrics._series.event_handlers import find_redactions
from heliograph.metrics._series.series_table import Table
from heliograph.metrics._series.update_statements import build_function, function_text, indented

_ABSENT = sentinel("_ABSENT")
"""The value of a field that the event lacks. Unlike None, it yields to a bound field."""


class ShortcutFactory:
    """Creates the shortcuts for the handler that updates one event's tables."""

    def __init__(self, event: str, tables: Sequence[Table]) -> None:
        self._event = event
        self._tables = tables
        # The last template is kept, because an application may attach a handler in every request.
        self._cached: tuple[object, FunctionType | None] = (None, None)

    def __call__(self, request: ShortcutRequest) -> FunctionType | None:
        """Return a shortcut, or None if a metric needs the mappings or a field is redacted."""
        variant = request.policy, request.measured, request.outcome_keys
        cached_variant, template = self._cached
        if cached_variant != variant:
            template = self._generate(request)
            self._cached = variant, template
        if template is None:
            return None
        names = template.__globals__ | {
            "handle": request.handle,
            "entries": request.entries,
            "otherwise": request.otherwise,
            "fail": request.report_failure,
        }
        code = template.__code__.replace()  # as in `build_function`
        shortcut = FunctionType(code, names, kwdefaults=template.__kwdefaults__)
        vars(shortcut)["__wrapped__"] = request.otherwise  # for `inspect.signature`
        return shortcut

    def _generate(self, request: ShortcutRequest) -> FunctionType | None:
        for table in self._tables:
            is_forwarded = any(aggregator.forwards_values for aggregator in table.aggregators)
            if is_forwarded or not supports_fast_path(table):
                return None
        if find_redactions(self._event, self._tables, request.policy):
            return None
        generator = _ShortcutGenerator(self._event, self._tables, request)
        if request.measured is None:
            return generator.build_stop()
        return generator.build_call(request.measured)


class _ShortcutGenerator(HandlerGenerator):
    """Generates the template of a shortcut, to which `ShortcutFactory` adds four globals."""

    def __init__(self, event: str, tables: Sequence[Table], request: ShortcutRequest) -> None:
        super().__init__(event, tables)
        self._is_stop = request.measured is None
        self._is_valid = f"{self._is_current(request.policy)} and handle._entries is entries"
        self._absent = self.names("absent", _ABSENT)
        self._is_missing = f"{{}} is None or {{}} is {self._absent}"
        self._bound_keys = bound_keys_of(tables)
        self._outcome_keys = [*request.outcome_keys]
        self._parameters: dict[str, str] = {}  # by the key of their field
        self._measurement_keys: set[str] = set()
        self._metadata_keys: set[str] = set()

    def build_call(self, measured: frozenset[str]) -> FunctionType | None:
        """Return a function that takes the arguments of the handle's `__call__`."""
        body = self._generate_body("return", "not mappings")
        if not self._measurement_keys <= measured or self._metadata_keys & measured:
            return None
        for key, parameter in self._parameters.items():
            body.append(f"if {parameter} is not {self._absent}: others[{key!r}] = {parameter}")
        body.append("otherwise(*mappings, **others)")
        arguments = ", ".join(["*mappings", *self._parameters.values(), "**others"])
        call = build_function(function_text("emit", arguments, body), self.names)
        # The parameters are renamed afterward, so that a field can have any key, such as `class`.
        variables = call.__code__.co_varnames[len(self._parameters) :]
        call.__code__ = call.__code__.replace(co_varnames=(*self._parameters, *variables))
        call.__kwdefaults__ = dict.fromkeys(self._parameters, _ABSENT)
        return call

    def build_stop(self) -> FunctionType | None:
        """Return a function that takes a span's duration and metadata."""
        body = self._generate_body("return True")
        if not self._measurement_keys <= {"duration"} or SPAN_CONTEXT in self._metadata_keys:
            return None
        body += [f"if not ({self._is_valid}): otherwise()", "return False"]
        return build_function(function_text("stop", "duration, metadata", body), self.names)

    def _generate_body(self, done: str, *conditions: str) -> list[str]:
        """Return lines that either record the event and execute `done`, or change nothing."""
        updates = self._generate_recording()
        updates = ["try:", *indented(updates), "except Exception as error: fail(error)", done]
        successes = [self._is_success(key) for key in dict.fromkeys(self._outcome_keys)]
        condition = " and ".join([self._is_valid, *conditions, *successes])
        return [f"if {condition}:", *indented(self._after_reads(updates, failed="pass"))]

    def _is_success(self, key: str) -> str:
        ok = self.names("ok", Ok)
        if self._is_stop:
            return f"({key!r} not in metadata or type(metadata[{key!r}]) is {ok})"
        if parameter := self._parameters.get(key):
            return f"({parameter} is {self._absent} or type({parameter}) is {ok})"
        return f"(not others or {key!r} not in others or type(others[{key!r}]) is {ok})"

    def _parameter(self, key: str) -> str:
        return self._parameters.setdefault(key, f"field_{len(self._parameters)}")

    def _field(self, key: str) -> str:
        """Return the expression for a metadata field or a bound field, or None if it is missing."""
        self._metadata_keys.add(key)
        default = "None"
        if key in self._bound_keys:
            fields = f"(fields := {self.names('bound', bound)}())"
            default = f"(fields[{key!r}] if {key!r} in {fields} else None)"  # faster than `get`
        if self._is_stop:
            return f"metadata[{key!r}] if {key!r} in metadata else {default}"
        parameter = self._parameter(key)
        return f"{default} if {parameter} is {self._absent} else {parameter}"

    def _measurement(self, key: str) -> str:
        self._measurement_keys.add(key)
        return "duration" if self._is_stop else self._parameter(key)

    def _tag(self, tag: Tag) -> str:
        if tag.key in self._bound_keys:
            return self._field(tag.key)
        self._metadata_keys.add(tag.key)
        return super()._tag(tag) if self._is_stop else self._parameter(tag.key)

    def _filtered_fields(self, definition: Definition) -> str:
        items = [f"{field.key!r}: {self._field(field.key)}" for field in definition.keep]
        return f"{{{', '.join(items)}}}"

    def _error_type(self, _table: Table, keys: Sequence[str]) -> str:
        self._outcome_keys += keys
        return "''"
