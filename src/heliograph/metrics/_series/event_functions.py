# SPDX-License-Identifier: Apache-2.0
"""Code generation of a specialized handler that updates all metrics of one event.

The handler reads every value before it changes a row, and looks up one row per table. This fast
path only handles events that match their catalog. For anything else, such as a missing measurement
or a `Decimal`, it falls back to `Table.observe`. For a sum of items split by method, it looks like
this:

    def observe(event, measurements, metadata, config):
        try:
            v0 = measurements['items']
            if not (v0.__class__ is int and 0 <= v0 <= 9223372036854775807): ...
            v1 = metadata.get('method')
            if not (v1.__class__ is str): ...
        except Exception:
            fallback_0(event, measurements, metadata)
        else:
            try: row = known_6[v1]; numbers = row.numbers; numbers[0] = numbers[0] + v0
            except KeyError:
                with lock_1: row = find_7((v1, )); numbers = row.numbers; ...

Generic code takes twice as long, which matters for a gateway with many devices. `known_rows`
explains why an update is a single line, and needs no lock. `event_shortcuts` derives the functions
that take a handle's keywords or a span's duration instead of mappings.

Strings from a catalog enter the source only through `repr`, so they can't inject code.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from numbers import Integral, Real
from types import FunctionType
from typing import Any, Final

from heliograph import EMPTY, Ok
from heliograph._core.context import ever_bound
from heliograph._core.policy import Policy, record
from heliograph.metrics._aggregators import FAILED, Aggregator
from heliograph.metrics._definitions import Definition, Tag, is_built_in
from heliograph.metrics._series.known_rows import ARE_LINES_ATOMIC, lookup_expression
from heliograph.metrics._series.series_table import Table
from heliograph.metrics._series.update_statements import (
    Names,
    build_function,
    exemplar_lines,
    function_text,
    indented,
    tuple_expression,
    update_statements,
)
from heliograph.metrics._tag_values import STANDARD_ENUMS, key_component
lazy from heliograph._core.protocols import Handler

PRECHECK_ATTRIBUTE: Final = "heliograph_precheck"
"""Attribute under which an exemplar source can offer `(get_context, is_ready)`, to save a call. It
is not called while `is_ready[0]` is true, and `get_context` is None or returns a false value."""

_ARGUMENTS: Final = "event, measurements, metadata"
_EVENT_LOOP: Final = "for measurements, metadata in events:"


class _BuiltinNumberTypes(dict[type, type]):
    """Maps NumPy's scalar types to `int` or `float` on first use, without importing NumPy."""

    def __missing__(self, cls: type) -> type:
        # NumPy registers `timedelta64` as an integer, but its value depends on its unit.
        if cls.__module__ != "numpy" or cls.__name__ == "timedelta64" or not issubclass(cls, Real):
            raise KeyError(cls)
        return self.setdefault(cls, int if issubclass(cls, Integral) else float)


_BUILTIN_NUMBER_TYPES: Final = _BuiltinNumberTypes()


def observer(
    event: str, tables: Sequence[Table], guard: tuple[Policy, Handler] | None = None
) -> FunctionType:
    """Create the handler that updates these tables, which share a lock. It never raises.

    `guard` has the policy that the handler is for, and the handler to call under any other.
    """
    generator = HandlerGenerator(event, tables)
    return build_function(generator.source(guard), generator.names)


def many_observer(
    event: str, tables: Sequence[Table]
) -> Callable[[str, Sequence[tuple[Any, Any]]], None]:
    """Create a handler for a batch of events. It never raises.

    The handler takes the event name and a sequence of `(measurements, metadata)` pairs.
    """
    generator = HandlerGenerator(event, tables)
    source = generator.source_for_many()
    observe: Callable[[str, Sequence[Any]], None] = build_function(source, generator.names)
    return observe


def source_of(event: str, tables: Sequence[Table]) -> str:
    """Return the source code that `observer` compiles."""
    return HandlerGenerator(event, tables).source()


def supports_fast_path(table: Table) -> bool:
    """Return whether a table can use the fast path, which supports keys but not functions."""
    definition = table.definition
    return not (
        definition.tagging
        or definition.tag_values
        or definition.predicate
        or any(callable(aggregator.definition.measurement) for aggregator in table.aggregators)
    )


def bound_keys_of(tables: Sequence[Table]) -> frozenset[str]:
    """Return the keys of the tables' tags and conditions that may be bound fields."""
    return frozenset[str]().union(*[table.definition.bound for table in tables])


class HandlerGenerator:
    """Generates the source of one handler. `names` holds the objects that the source refers to."""

    def __init__(self, event: str, tables: Sequence[Table]) -> None:
        self.names = Names()
        self._event = event
        self._tables = tables
        self._fast_tables = [table for table in tables if supports_fast_path(table)]
        self._slow_tables = [table for table in tables if not supports_fast_path(table)]
        self._is_missing = "{} is None"
        self._reads: list[str] = []
        self._variables: dict[tuple[str, ...], str] = {}
        self._updates: list[str] = []
        self._unlocked_lines: list[str] = []
        self._pending_lists: list[str] = []

    def source(self, guard: tuple[Policy, Handler] | None = None) -> str:
        """Return the source of the handler. `observer` describes `guard`."""
        body = self._slow_table_lines()
        if self._fast_tables:
            updates = self._generate_recording()
            body += self._after_reads(updates, failed=self._fallback())
        if guard is not None:
            policy, otherwise = guard
            delegation = f"return {self.names('otherwise', otherwise)}({_ARGUMENTS}, config)"
            body.insert(0, f"if not {self._is_current(policy)}: {delegation}")
        return function_text("observe", f"{_ARGUMENTS}, config", body)

    def source_for_many(self) -> str:
        """Return the source of the batch handler. It takes the lock once per batch.

        Values are forwarded after the lock is released, because a sink may block. An event that
        needs the fallback interrupts the batch, so that each series stays in order.
        """
        body = []
        if self._slow_tables:
            body += [_EVENT_LOOP, *indented(self._slow_table_lines())]
        if self._fast_tables:
            self._generate_updates(many=True)
            update = ["try:", *indented(self._reads or ["pass"]), "except Exception:"]
            update += ["    finished = False", "    break", *self._updates]
            run = [
                "finished = True",
                *(f"{pending} = []" for pending in self._pending_lists),
                f"with {self._lock()}:",
                *indented([_EVENT_LOOP, *indented(update)]),
                *self._unlocked_lines,
                "if finished: break",
                self._fallback(),
            ]
            body += ["events = iter(events)", "while True:", *indented(run)]
        return function_text("observe", "event, events", body)

    def _slow_table_lines(self) -> list[str]:
        return [
            f"{self.names('apart', table.observe)}({_ARGUMENTS})" for table in self._slow_tables
        ]

    def _fallback(self) -> str:
        return f"{self.names('fallback', _create_fallback(self._fast_tables))}({_ARGUMENTS})"

    def _lock(self) -> str:
        return self.names("lock", self._fast_tables[0].lock)

    def _is_current(self, policy: Policy) -> str:
        return f"{self.names('record', record)}.policy is {self.names('policy', policy)}"

    def _after_reads(self, lines: Sequence[str], failed: str) -> list[str]:
        """Return lines that read all values, and then run `lines`, or `failed` if that raises."""
        reads = ["try:", *indented(self._reads or ["pass"]), "except Exception:", f"    {failed}"]
        return [*reads, "else:", *indented(lines)]

    def _generate_recording(self) -> list[str]:
        """Return the lines that record one event, whose values have been read."""
        self._generate_updates(many=False)
        needs_lock = not ARE_LINES_ATOMIC or any(
            aggregator.needs_lock for table in self._fast_tables for aggregator in table.aggregators
        )
        if needs_lock:
            return [f"with {self._lock()}:", *indented(self._updates), *self._unlocked_lines]
        return [*self._updates, *self._unlocked_lines]

    def _generate_updates(self, *, many: bool) -> None:
        """Generate the reads and the updates of the fast path."""
        tables = self._fast_tables
        for number, table in enumerate(tables):
            self._generate_table_update(f"row_{number}", table, many=many)
        exemplar = next((table.exemplar for table in tables if table.exemplar), None)
        if exemplar is None:
            return
        read = f"span = {self.names('exemplar', exemplar)}()"
        if precheck := getattr(exemplar, "__dict__", EMPTY).get(PRECHECK_ATTRIBUTE):
            get_context, is_ready = precheck
            in_context = f"{self.names('context', get_context)}() or " if get_context else ""
            read += f" if {in_context}not {self.names('ready', is_ready)}[0] else None"
        self._reads.append(read)

    # -- The expressions that read an event, which differ in a shortcut ---------------------------

    def _measurement(self, key: str) -> str:
        return f"measurements[{key!r}]"

    def _tag(self, tag: Tag) -> str:
        return f"metadata[{tag.key!r}]" if tag.required else f"metadata.get({tag.key!r})"

    def _filtered_fields(self, _definition: Definition) -> str:
        return "metadata"

    def _error_type(self, table: Table, keys: Sequence[str]) -> str:
        """Return the variable that holds `error.type`, which the fields with these keys decide."""
        ok = self.names("ok", Ok)
        tests = [f"{key!r} in metadata and type(metadata[{key!r}]) is not {ok}" for key in keys]
        error = f"{self.names('error', table.error)}(event, metadata)"
        return self._read(f"({error} or '') if {' or '.join(tests)} else ''")

    # -- Reads and updates ------------------------------------------------------------------------

    def _skip(self, aggregator: Aggregator) -> str:
        skip = self.names("skip", self._tables[0].skip)
        return f"{skip}({aggregator.definition.name!r}, {FAILED!r})"

    def _read(self, source: str, *continuation: str) -> str:
        """Return a variable that holds the expression `source`, evaluating it only once.

        `continuation` has the lines to run afterward, in which `{}` is the variable.
        """
        variable = self._variables.get((source, *continuation))
        if variable is None:
            variable = self._variables[source, *continuation] = f"v{len(self._variables)}"
            self._reads.append(f"{variable} = {source}")
            self._reads += [line.replace("{}", variable) for line in continuation]
        return variable

    def _generate_value(self, aggregator: Aggregator) -> str:
        key = aggregator.definition.measurement
        if not isinstance(key, str):  # None, because `supports_fast_path` excludes a function
            return "1"
        is_valid = aggregator.generate_validity_check("{}")
        builtin = self.names("builtin", _BUILTIN_NUMBER_TYPES)
        value = self._read(
            self._measurement(key),
            f"if not ({is_valid}):",
            f"    {{}} = {builtin}[{{}}.__class__]({{}})",
            f"    if not ({is_valid}): raise ValueError",
        )
        return "1" if aggregator.definition.instrument == "counter" else value

    def _generate_key(self, table: Table) -> list[str]:
        """Return the expressions for the parts of a row's key. A missing tag is an empty string."""
        parts = [self._generate_key_part(table, tag) for tag in table.definition.tags]
        if table.definition.errors:
            errors = table.definition.errors
            statuses = table.definition.statuses
            sources = (*errors.get(self._event, ()), *statuses.get(self._event, ()))
            cache_key = ("error", repr(sources))
            if cache_key not in self._variables:
                keys = [key for key, _ in sources]
                self._variables[cache_key] = self._error_type(table, keys) if keys else "''"
            parts.append(self._variables[cache_key])
        return parts

    def _generate_key_part(self, table: Table, tag: Tag) -> str:
        """Return the variable that holds a tag's `key_component`, with its usual cases inlined."""
        conversion = f"{self.names('part', key_component)}({{}}, {tag.type!r})"
        if tag.type in {None, "string"}:
            is_enum = f"{{}}.__class__ in {self.names('enums', STANDARD_ENUMS)}"
            is_text = "(text := {}._value_).__class__ is str"
            conversion = f"text if {is_enum} and {is_text} else {conversion} or ''"
            is_exact = "{}.__class__ is str"
        elif tag.type == "int":
            is_exact = "{}.__class__ is int and (0 <= {} < 2**30 - 1 or -2**63 <= {} < 2**63)"
        else:
            is_exact = "False"
        missing = "''"
        if not all(is_built_in(aggregator.definition.scope) for aggregator in table.aggregators):
            note = f"{self.names('note', table.note_missing_tag)}({self.names('key', tag.key)})"
            missing = f"({note} if {self.names('ever_bound', ever_bound)} else '')"
        lines = [f"if not ({is_exact}): {{}} = {missing} if {self._is_missing} else {conversion}"]
        return self._read(self._tag(tag), *lines)

    def _generate_table_update(self, row: str, table: Table, *, many: bool) -> None:
        name = self.names
        shared = table.mirror is not None
        values = [self._generate_value(aggregator) for aggregator in table.aggregators]
        parts = self._generate_key(table)
        key = tuple_expression(parts)
        statements = [f"numbers = {row}.numbers"]
        if shared:
            statements.append(f"cells = {row}.cells")
        inside = []
        after = []
        for aggregator, value in zip(table.aggregators, values, strict=True):
            statements += update_statements(
                aggregator, value, name, shared=shared, hoist=self._read
            )
            if aggregator.forwards_values and many:
                pending = f"pending_{len(self._pending_lists)}"
                self._pending_lists.append(pending)
                inside.append(f"{pending}.append(({row}, {value}, measurements))")
                failures = f"{name('forward', aggregator.forward_many)}({pending})"
                self._unlocked_lines.append(f"for _ in range({failures}): {self._skip(aggregator)}")
            elif aggregator.forwards_values:
                forward_call = (
                    f"{name('forward', aggregator.forward)}({row}, {value}, measurements)"
                )
                after += [f"try: {forward_call}", f"except Exception: {self._skip(aggregator)}"]
        update = "; ".join(statements)
        inside[:0] = [
            f"try: {row} = {lookup_expression(name('known', table.known.index), parts)}; {update}",
            "except KeyError:",
            f"    with {self._lock()}: {row} = {name('find', table.find)}({key}); {update}",
        ]
        if table.exemplar is not None:
            show = None if table.mirror is None else table.show_exemplar
            offer = exemplar_lines(table.aggregators, show, values, key, name, self._read)
            inside += ["if span is not None:", *indented([f"row = {row}", *offer])]
        if table.definition.keep:
            fields = self._filtered_fields(table.definition)
            filter_result = self._read(f"{name('wanted', table.wanted)}(None, {fields})")
            inside = [f"if {filter_result}:", *indented(inside)]
            after = [f"if {filter_result}:", *indented(after)] if after else []
        self._updates += inside
        self._unlocked_lines += after


def _create_fallback(tables: Sequence[Table]) -> Callable[..., None]:
    def fallback(event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]) -> None:
        for table in tables:
            table.observe(event, measurements, metadata)

    return fallback
