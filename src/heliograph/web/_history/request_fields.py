# SPDX-License-Identifier: Apache-2.0
"""Request filters: application-defined fields of a request, such as its customer or tenant.

A filter is applied to the connection, so every query on it only sees the matching requests.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from heliograph.catalog._mapping import semconv

SERVICE: Final = "service"
PROCESS: Final = "process"
# The application's own fields with these names are offered as separate filters.
_FILTER_BY_FIELD: Final = {SERVICE: "service (field)", PROCESS: "process (field)"}
_FIELD_BY_FILTER: Final = {label: field for field, label in _FILTER_BY_FIELD.items()}
ENTRY_SPAN_KINDS: Final = frozenset({"server", "consumer"})
# Semantic convention namespaces that identify the user. The others describe the transport.
_USER_NAMESPACES: Final = frozenset({"user", "enduser", "session"})
# Namespaces that instrumentations use in addition to the semantic conventions.
_LIBRARY_NAMESPACES: Final = frozenset({"asgi", "celery", "dramatiq", "fastapi", "remoulade", "rq"})
_MAX_FIELDS_PER_REQUEST: Final = 8
_MAX_VALUE_LENGTH: Final = 80
# A field with more distinct values, such as an order ID, is not offered as a filter.
_MAX_FILTER_CARDINALITY: Final = 200


def is_request(span: Mapping[str, Any]) -> bool:
    """Return whether a span is an entry point of the service: a request, message or job."""
    return span["parent"] is None or span["kind"] in ENTRY_SPAN_KINDS


def fields_of(spans: Sequence[Mapping[str, Any]], named: Collection[str] = ()) -> dict[str, str]:
    """Return the application-defined fields of the request spans, as strings.

    The attributes in `named` are included regardless of which span has them.
    """
    custom = {
        name: value
        for span in spans
        if is_request(span)
        for name, value in span["attributes"].items()
        if isinstance(value, (str, int, float)) and _is_application_field(name)
    }
    fields = dict(list(custom.items())[:_MAX_FIELDS_PER_REQUEST])
    for attributes in (span["attributes"] for span in spans):
        fields |= {name: attributes[name] for name in named if name in attributes}
    return {name: str(value)[:_MAX_VALUE_LENGTH] for name, value in fields.items()}


def named_values(
    spans: Sequence[Mapping[str, Any]], named: Collection[str]
) -> set[tuple[str, str]]:
    """Return every value that the spans have for the attributes in `named`, with its name."""
    return {
        (name, str(span["attributes"][name])[:_MAX_VALUE_LENGTH])
        for name in named
        for span in spans
        if name in span["attributes"]
    }


def _is_application_field(name: str) -> bool:
    first, dot, _ = name.partition(".")
    if not dot or first in _USER_NAMESPACES:
        return True
    return first not in _LIBRARY_NAMESPACES and first not in semconv.load().namespaces


def choices(connection: sqlite3.Connection) -> list[dict[str, Any]]:
    """Return the available filters: each field with its values and their request counts."""
    counted: dict[str, dict[str, int]] = {SERVICE: {}, PROCESS: {}}
    for sender, count in connection.execute("SELECT sender, count(*) FROM trace GROUP BY sender"):
        service = sender.partition(":")[0]
        counted[SERVICE][service] = counted[SERVICE].get(service, 0) + count
        counted[PROCESS][sender] = count
    counted = {name: values for name, values in counted.items() if len(values) > 1}
    for name, value, count in connection.execute(
        "SELECT name, value, count(*)"
        " FROM (SELECT * FROM request_field UNION SELECT * FROM span_field) GROUP BY name, value"
    ):
        counted.setdefault(_FILTER_BY_FIELD.get(name, name), {})[value] = count
    return [
        {"name": name, "values": sorted(values.items())}
        for name, values in counted.items()
        if len(values) <= _MAX_FILTER_CARDINALITY
    ]


def apply_filter(connection: sqlite3.Connection, only: Mapping[str, str]) -> None:
    """Restrict a connection to the requests that match all values in `only`, and their logs."""
    if not only:
        return
    where_clause = " AND ".join(_build_sql_conditions(connection, only))
    connection.execute("PRAGMA temp_store = MEMORY")  # the disk may be full
    # Temporary views shadow the main tables of the same name.
    connection.execute(
        f"CREATE TEMP VIEW trace AS SELECT * FROM main.trace AS one WHERE {where_clause}"
    )
    connection.execute(
        "CREATE TEMP VIEW log AS SELECT * FROM main.log AS line"
        " WHERE EXISTS (SELECT 1 FROM trace WHERE id = line.trace)"
    )


def _build_sql_conditions(connection: sqlite3.Connection, only: Mapping[str, str]) -> Iterator[str]:
    for filter_name, filter_value in only.items():
        field = _FIELD_BY_FILTER.get(filter_name, filter_name)
        # Views can't have bound parameters, so let SQLite quote the values.
        quoted = connection.execute("SELECT quote(?), quote(?)", (field, filter_value))
        name, value = quoted.fetchone()
        if filter_name == SERVICE:
            yield f"substr(sender, 1, instr(sender || ':', ':') - 1) = {value}"
        elif filter_name == PROCESS:
            yield f"sender = {value}"
        else:
            matches = f"trace = one.id AND name = {name} AND value = {value}"
            yield (
                f"EXISTS (SELECT 1 FROM request_field WHERE {matches}"
                f" UNION ALL SELECT 1 FROM span_field WHERE {matches})"
            )
