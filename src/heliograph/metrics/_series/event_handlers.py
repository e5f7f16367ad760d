# SPDX-License-Identifier: Apache-2.0
"""The handler of an event's metrics, which chooses between generated code and redaction."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cache, lru_cache, partial
from typing import Any, Final

from heliograph._core.context import with_bound
from heliograph._core.deferred_handlers import deferred
from heliograph._core.handlers import BATCH_ATTRIBUTE
from heliograph._core.policy import Policy
from heliograph._core.policy import record as policy_record
from heliograph._core.protocols import Handler
from heliograph.metrics._series.event_functions import bound_keys_of, many_observer, observer
from heliograph.metrics._series.forwarded_values import ForwardedLastValue
from heliograph.metrics._series.redaction import NO_REDACTION, MetricRedaction, find_redaction
from heliograph.metrics._series.series_table import Table
from heliograph.metrics._series.update_statements import build_function

_DELEGATING_SOURCE: Final = """
def observe(event, measurements, metadata, config):
    delegate(event, measurements, metadata, config)
"""


def chain(first: Handler, second: Handler) -> Handler:
    def handle(*arguments: Any) -> None:
        first(*arguments)
        second(*arguments)

    return handle


def create_handler(event: str, tables: Sequence[Table]) -> Handler:
    """Create an event's handler, which merges in bound fields if a metric uses any."""
    observe = _create_deferred_observer(event, tables)
    bound_keys = bound_keys_of(tables)
    if not bound_keys:
        if any(
            isinstance(aggregator, ForwardedLastValue)
            for table in tables
            for aggregator in table.aggregators
        ):
            vars(observe)[BATCH_ATTRIBUTE] = _create_batch_observer(event, tables, observe)
        return observe

    def observe_bound(
        event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: Any
    ) -> None:
        observe(event, measurements, with_bound(metadata, bound_keys.__contains__), config)

    return observe_bound


def find_redactions(
    event: str, tables: Sequence[Table], policy: Policy
) -> dict[Table, MetricRedaction]:
    """Return the tables that would reveal a sensitive field, and what each must omit."""
    redactions = {}
    for table in tables:
        definitions = [aggregator.definition for aggregator in table.aggregators]
        redaction = find_redaction(event, definitions, policy)
        if redaction != NO_REDACTION:
            redactions[table] = redaction
    return redactions


def _create_deferred_observer(event: str, tables: Sequence[Table]) -> Handler:
    """Create the function that records an event, and that is compiled when the first one arrives.

    Delegating to the compiled function would add a seventh to the cost of each event. The function
    that is attached therefore takes on the compiled code, which checks the policy itself.
    """

    def build(policy: Policy) -> Handler:
        if redactions := find_redactions(event, tables, policy):
            return _create_redacting_observer(event, tables, redactions)
        compiled = observer(event, tables, (policy, delegate))
        observe.__globals__.update(compiled.__globals__)
        observe.__code__ = compiled.__code__.replace()
        return compiled

    delegate = deferred(build)
    observe = build_function(_DELEGATING_SOURCE, {"delegate": delegate})
    return observe


def _create_redacting_observer(
    event: str, tables: Sequence[Table], redactions: Mapping[Table, MetricRedaction]
) -> Handler:
    """Create the function that records an event without the fields that the policy hides."""

    def observe_redacted(
        event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], _config: Any
    ) -> None:
        for table, redaction in redactions.items():
            table.observe(event, measurements, metadata, redaction)

    public_tables = [table for table in tables if table not in redactions]
    if not public_tables:
        return observe_redacted
    return chain(observer(event, public_tables), observe_redacted)


def _create_batch_observer(
    event: str, tables: Sequence[Table], observe: Handler
) -> Callable[[str, Sequence[tuple[Any, Any]]], None]:
    """Create the function that records a batch, one event at a time if a field is hidden."""
    create_observer = cache(partial(many_observer, event, tables))  # compiling it is slow

    @lru_cache(maxsize=1)
    def needs_redaction(policy: Policy) -> bool:
        return bool(find_redactions(event, tables, policy))

    def observe_batch(event: str, batch: Sequence[tuple[Any, Any]]) -> None:
        if not needs_redaction(policy_record.policy):
            create_observer()(event, batch)
            return
        for measurements, metadata in batch:
            observe(event, measurements, metadata, None)

    return observe_batch
