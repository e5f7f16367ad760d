# SPDX-License-Identifier: Apache-2.0
"""Code generation of a specialized handler that updates all metrics of one event.

The handler reads every value before it changes a row, acquires one lock, and looks up one row per
table. This fast path only handles events that match their catalog. For anything else, such as a
missing measurement or a `Decimal`, it falls back to `Table.observe`. For `shop.checkout.stop`, with
a sum of items split by method and `error.type`, it looks like this:

    def observe(event, measurements, metadata, config):
        try:
            v0 = measurements['items']
            if not (v0.__class__ is int and 0 <= v0 <= 9223372036854775807):
                v0 = builtin_2[v0.__class__](v0)
                if not (v0.__class__ is int and 0 <= v0 <= 9223372036854775807): raise ValueError
            v1 = metadata.get('method')
            if not (v1.__class__ is str and v1) and v1 is not None: v1 = part_3(v1, 'string')
            v2 = (error_4(event, metadata)
                  if 'result' in metadata and type(metadata['result']) is not ok_5 else None)
        except Exception:
            fallback_0(event, measurements, metadata)
        else:
            with lock_1:
                key = (v1, v2,)
                try: row_0 = rows_6[key]
                except KeyError: row_0 = find_7(key)
                numbers = row_0.numbers
                numbers[0] = numbers[0] + v0

Generic code takes twice as long, which matters for a gateway with many devices. The code
avoids calls while it holds the lock, because CPython may switch threads at any call, and all other
threads would then queue for the lock.

Strings from a catalog enter the source only through `repr`, so they can't inject code.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from numbers import Integral, Real
from typing import TYPE_CHECKING, Any, Final

from heliograph import Ok
from heliograph.metrics._aggregators import FAILED, Aggregator
from heliograph.metrics._series.series_table import Table
from heliograph.metrics._series.update_statements import (
    Names,
    build_function,
    function_text,
    indented,
    update_statements,
)
from heliograph.metrics._tag_values import key_component

if TYPE_CHECKING:
    from heliograph._core.protocols import Handler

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


def observer(event: str, tables: Sequence[Table]) -> Handler:
    """Create the handler that updates these tables, which share a lock. It never raises."""
    generator = _HandlerGenerator(event, tables)
    handler: Handler = build_function(generator.source(), generator.names)
    return handler


def many_observer(
    event: str, tables: Sequence[Table]
) -> Callable[[str, Sequence[tuple[Any, Any]]], None]:
    """Create a handler for a batch of events. It never raises.

    The handler takes the event name and a sequence of `(measurements, metadata)` pairs.
    """
    generator = _HandlerGenerator(event, tables)
    source = generator.source_for_many()
    observe: Callable[[str, Sequence[Any]], None] = build_function(source, generator.names)
    return observe


def source_of(event: str, tables: Sequence[Table]) -> str:
    """Return the source code that `observer` compiles."""
    return _HandlerGenerator(event, tables).source()


def supports_fast_path(table: Table) -> bool:
    """Return whether a table can use the fast path, which supports keys but not functions."""
    definition = table.definition
    return not (
        definition.tagging
        or definition.tag_values
        or definition.predicate
        or any(callable(aggregator.definition.measurement) for aggregator in table.aggregators)
    )


class _HandlerGenerator:
    """Generates the source of one handler. `names` holds the objects that the source refers to."""

    def __init__(self, event: str, tables: Sequence[Table]) -> None:
        self.names = Names()
        self._event = event
        self._tables = tables
        self._fast_tables = [table for table in tables if supports_fast_path(table)]
        self._slow_tables = [table for table in tables if not supports_fast_path(table)]
        self._reads: list[str] = []
        self._variables: dict[tuple[str, ...], str] = {}
        self._locked_lines: list[str] = []
        self._unlocked_lines: list[str] = []
        self._pending_lists: list[str] = []

    def source(self) -> str:
        """Return the source of a factory that binds `names` and returns the handler."""
        body = self._slow_table_lines()
        if self._fast_tables:
            lock, fallback = self._generate_updates()
            counted = [f"with {lock}:", *indented(self._locked_lines), *self._unlocked_lines]
            if self._reads:
                failed = ["except Exception:", f"    {fallback}"]
                counted = ["try:", *indented(self._reads), *failed, "else:", *indented(counted)]
            body += counted
        return function_text("observe", "event, measurements, metadata, config", body, self.names)

    def source_for_many(self) -> str:
        """Return the source of the batch handler's factory. It takes the lock once per batch.

        Values are forwarded after the lock is released, because a sink may block. An event that
        needs the fallback interrupts the batch, so that each series stays in order.
        """
        body = []
        if self._slow_tables:
            body += [_EVENT_LOOP, *indented(self._slow_table_lines())]
        if self._fast_tables:
            lock, fallback = self._generate_updates(many=True)
            update = ["try:", *indented(self._reads or ["pass"]), "except Exception:"]
            update += ["    finished = False", "    break", *self._locked_lines]
            run = [
                "finished = True",
                *(f"{pending} = []" for pending in self._pending_lists),
                f"with {lock}:",
                *indented([_EVENT_LOOP, *indented(update)]),
                *self._unlocked_lines,
                "if finished: break",
                fallback,
            ]
            body += ["events = iter(events)", "while True:", *indented(run)]
        return function_text("observe", "event, events", body, self.names)

    def _slow_table_lines(self) -> list[str]:
        return [
            f"{self.names('apart', table.observe)}({_ARGUMENTS})" for table in self._slow_tables
        ]

    def _generate_updates(self, *, many: bool = False) -> tuple[str, str]:
        """Generate the fast path, and return the name of its lock and the call of its fallback."""
        name = self.names
        tables = self._fast_tables
        fallback = name("fallback", _create_fallback(tables))
        lock = name("lock", tables[0].lock)
        for number, table in enumerate(tables):
            self._generate_table_update(f"row_{number}", table, many=many)
        exemplar = next((table.exemplar for table in tables if table.exemplar), None)
        if exemplar is not None:
            self._reads.append(f"span = {name('exemplar', exemplar)}()")
        return lock, f"{fallback}({_ARGUMENTS})"

    def _skip(self, aggregator: Aggregator) -> str:
        skip = self._bind_name("skip", self._tables[0].skip)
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
        if key is None:
            return "1"
        is_valid = aggregator.generate_validity_check("{}")
        builtin = self._bind_name("builtin", _BUILTIN_NUMBER_TYPES)
        value = self._read(
            f"measurements[{key!r}]",
            f"if not ({is_valid}):",
            f"    {{}} = {builtin}[{{}}.__class__]({{}})",
            f"    if not ({is_valid}): raise ValueError",
        )
        return "1" if aggregator.definition.instrument == "counter" else value

    def _generate_key(self, table: Table) -> str:
        """Return the expression for the key of a table's row."""
        parts = []
        for tag in table.definition.tags:
            read = f"metadata[{tag.key!r}]" if tag.required else f"metadata.get({tag.key!r})"
            as_is = ""
            if tag.type in {None, "string"}:
                as_is = "not ({}.__class__ is str and {}) and "
            elif tag.type == "int":
                as_is = "not ({}.__class__ is int and -2**63 <= {} < 2**63) and "
            conversion = f"{{}} = {self._bind_name('part', key_component)}({{}}, {tag.type!r})"
            parts.append(self._read(read, f"if {as_is}{{}} is not None: {conversion}"))
        if table.definition.errors:
            errors = table.definition.errors
            statuses = table.definition.statuses
            sources = (*errors.get(self._event, ()), *statuses.get(self._event, ()))
            cache_key = ("error", repr(sources))
            if cache_key not in self._variables:
                error = f"{self.names('error', table.error)}(event, metadata)"
                ok = self._bind_name("ok", Ok)
                tests = [
                    f"{key!r} in metadata and type(metadata[{key!r}]) is not {ok}"
                    for key, _ in sources
                ]
                read = f"{error} if {' or '.join(tests)} else None"
                self._variables[cache_key] = self._read(read) if sources else "None"
            parts.append(self._variables[cache_key])
        return f"({''.join(f'{part}, ' for part in parts)})"

    def _bind_name(self, prefix: str, value: object) -> str:
        for name, bound in self.names.items():
            if bound is value:
                return name
        return self.names(prefix, value)

    def _generate_table_update(self, row: str, table: Table, *, many: bool) -> None:
        name = self.names
        shared = table.mirror is not None
        values = [self._generate_value(aggregator) for aggregator in table.aggregators]
        rows = name("rows", table.rows)
        find = name("find", table.find)
        inside = [
            f"key = {self._generate_key(table)}",
            f"try: {row} = {rows}[key]",
            f"except KeyError: {row} = {find}(key)",
            f"numbers = {row}.numbers",
        ]
        if shared:
            inside.append(f"cells = {row}.cells")
        after = []
        for aggregator, value in zip(table.aggregators, values, strict=True):
            inside += update_statements(aggregator, value, name, shared=shared, hoist=self._read)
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
        if table.exemplar is not None:
            observed = f"({''.join(f'{value}, ' for value in values)})"
            sample = name("sample", table.sample)
            inside.append(f"if span is not None: {sample}({row}, {observed}, span, key)")
        if table.definition.keep:
            filter_result = self._read(f"{name('wanted', table.wanted)}(measurements, metadata)")
            inside = [f"if {filter_result}:", *indented(inside)]
            after = [f"if {filter_result}:", *indented(after)] if after else []
        self._locked_lines += inside
        self._unlocked_lines += after


def _create_fallback(tables: Sequence[Table]) -> Callable[..., None]:
    def fallback(event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]) -> None:
        for table in tables:
            table.observe(event, measurements, metadata)

    return fallback
