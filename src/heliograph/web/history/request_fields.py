# SPDX-License-Identifier: Apache-2.0
"""Fields that the program has put on a request, such as its customer or its tenant.

A page can show only the requests that have some values. Its queries then see no others.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from heliograph.catalog import semconv

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Collection, Iterator, Mapping, Sequence

SERVICE: Final = "service"
PROCESS: Final = "process"
_RECEIVING: Final = frozenset({"server", "consumer"})
# Names that OpenTelemetry has defined for a request's user. Its other names say how it came.
_USERS: Final = frozenset({"user", "enduser", "session"})
# All our choice: fields of a request that are kept, characters of a value, and values of which a
# user can choose one. A field with more values, such as an order's id, is for the search.
_MOST: Final = 8
_LONGEST: Final = 80
_VALUES: Final = 200


def is_request(span: Mapping[str, Any]) -> bool:
    """Whether a span stands for a request, a message or a job: for what a service was asked."""
    return span["parent"] is None or span["kind"] in _RECEIVING


def fields_of(spans: Sequence[Mapping[str, Any]], named: Collection[str] = ()) -> dict[str, str]:
    """Return the fields that a program has put on the requests among these spans, as texts.

    The `named` attributes are added, whichever span has them.
    """
    own = {
        name: value
        for each in spans
        if is_request(each)
        for name, value in each["attributes"].items()
        if isinstance(value, str | int | float) and _is_own(name)
    }
    found = dict(list(own.items())[:_MOST])
    for told in (each["attributes"] for each in spans):
        found |= {name: told[name] for name in named if name in told}
    return {name: str(value)[:_LONGEST] for name, value in found.items()}


def _is_own(name: str) -> bool:
    first, dot, _ = name.partition(".")
    return not dot or first in _USERS or first not in semconv.load().namespaces


def choices(connection: sqlite3.Connection) -> list[dict[str, Any]]:
    """Return by what requests can be told apart: each name with its values and their requests."""
    counted: dict[str, dict[str, int]] = {SERVICE: {}, PROCESS: {}}
    for sender, count in connection.execute("SELECT sender, count(*) FROM trace GROUP BY sender"):
        service = sender.partition(":")[0]
        counted[SERVICE][service] = counted[SERVICE].get(service, 0) + count
        counted[PROCESS][sender] = count
    counted = {name: values for name, values in counted.items() if len(values) > 1}
    for name, value, count in connection.execute(
        "SELECT name, value, count(*) FROM request_field GROUP BY name, value"
    ):
        counted.setdefault(name, {})[value] = count
    return [
        {"name": name, "values": sorted(values.items())}
        for name, values in counted.items()
        if len(values) <= _VALUES
    ]


def narrow(connection: sqlite3.Connection, only: Mapping[str, str]) -> None:
    """Let this connection see only the requests that have all these values, and their log lines."""
    if not only:
        return
    wanted = " AND ".join(_conditions(connection, only))
    connection.execute("PRAGMA temp_store = MEMORY")  # the disk may be full
    # Where a name is in both, SQLite takes the temporary one.
    connection.execute(f"CREATE TEMP VIEW trace AS SELECT * FROM main.trace AS one WHERE {wanted}")
    connection.execute(
        "CREATE TEMP VIEW log AS SELECT * FROM main.log AS line"
        " WHERE EXISTS (SELECT 1 FROM trace WHERE id = line.trace)"
    )


def _conditions(connection: sqlite3.Connection, only: Mapping[str, str]) -> Iterator[str]:
    for each in only.items():
        # A view takes no parameters.
        name, value = connection.execute("SELECT quote(?), quote(?)", each).fetchone()
        if each[0] == SERVICE:
            yield f"substr(sender, 1, instr(sender || ':', ':') - 1) = {value}"
        elif each[0] == PROCESS:
            yield f"sender = {value}"
        else:
            yield (
                "EXISTS (SELECT 1 FROM request_field"
                f" WHERE trace = one.id AND name = {name} AND value = {value})"
            )
