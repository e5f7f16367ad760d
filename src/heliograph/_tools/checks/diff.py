# SPDX-License-Identifier: Apache-2.0
"""Detect breaking changes between two versions of a catalog, and suggest a semantic version.

Handlers depend on an event's keys, and dashboards and alerts depend on metrics. A change is
*breaking* if any of these could stop working, *additive* if it only gives them more to work with,
and a *patch* if only descriptions changed. Any loss of privacy is breaking too, because
applications rely on a catalog to keep data out of their exports.

New bucket boundaries, tags and allowed values are additive, as in OpenTelemetry's telemetry
stability rules. The exception is a new tag that splits the sum on which the catalog's own alert is
based.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, NamedTuple

from heliograph.catalog._mapping.exported import attribute_type, otel_instrument
from heliograph.catalog._mapping.prometheus_names import label_name, metric_name
from heliograph.catalog._model import (
    Alert,
    Condition,
    Document,
    EventSpec,
    FieldSpec,
    MetricSpec,
    Schedule,
    SpanSpec,
    Stability,
    Use,
)
from heliograph.catalog._units import seconds

type Impact = Literal["breaking", "additive", "patch"]

IMPACTS: Final[tuple[Impact, ...]] = ("breaking", "additive", "patch")
"""Impact levels, most severe first."""

NONE: Final = "0.0.0"
"""The version used for a catalog that doesn't exist."""

_STABILITIES: Final = ("development", "alpha", "beta", "release_candidate", "stable")

# Maps a type to its supertype. Code that handles the supertype also handles the type.
_SUPERTYPES: Final = frozendict({"int": "number", "float": "number"})

_VERSION: Final = re.compile(r"(\d+)\.(\d+)\.(\d+)(?:-([0-9A-Za-z.-]+))?")


@dataclass(frozen=True, slots=True)
class CatalogChange:
    """A single difference between two versions."""

    impact: Impact
    path: str
    """The key path in the catalog, such as `events.shop.order.placed.metadata.order_id`."""
    reason: str
    """What changed, and what it breaks."""


@dataclass(frozen=True, slots=True)
class Diff:
    """What changed between two versions of one catalog."""

    old_version: str
    new_version: str
    changes: tuple[CatalogChange, ...]
    """Sorted by impact, most severe first, and then by path."""

    @property
    def impact(self) -> Impact | None:
        """The most severe impact, or None if nothing changed."""
        return self.changes[0].impact if self.changes else None

    @property
    def suggested_version(self) -> str:
        """The lowest version that covers the changes under Semantic Versioning.

        Before 1.0.0, a breaking change bumps the minor version and any other change bumps the
        patch version. A prerelease may be followed by any later version.
        """
        if self.impact is None:
            return self.old_version
        (major, minor, patch), prerelease = _parse_version(self.old_version)
        if prerelease:
            return f"{major}.{minor}.{patch}-{_next_prerelease(prerelease)}"
        if self.impact == "breaking":
            return f"{major + 1}.0.0" if major else f"0.{minor + 1}.0"
        if self.impact == "additive" and major:
            return f"{major}.{minor + 1}.0"
        return f"{major}.{minor}.{patch + 1}"

    @property
    def version_fits(self) -> bool:
        """Whether the new version is a large enough bump for the changes."""
        old, new = _parse_version(self.old_version), _parse_version(self.new_version)
        if self.impact is None:
            return new.release >= old.release
        if old.prerelease:
            return new.precedence > old.precedence
        return new.release >= _parse_version(self.suggested_version).release


class _Version(NamedTuple):
    release: tuple[int, int, int]
    prerelease: str
    """The part after the hyphen, such as `rc.1`, or an empty string."""

    @property
    def precedence(self) -> tuple[object, ...]:
        """The sort key that Semantic Versioning defines."""
        identifiers = [
            (0, int(part)) if part.isdigit() else (1, part) for part in self.prerelease.split(".")
        ]
        return self.release, not self.prerelease, identifiers


def _parse_version(version: str) -> _Version:
    match = _VERSION.match(version)
    if match is None:
        msg = f"{version!r} is not a version such as 1.2.3"
        raise ValueError(msg)
    return _Version((int(match[1]), int(match[2]), int(match[3])), match[4] or "")


def _next_prerelease(prerelease: str) -> str:
    last = prerelease.rpartition(".")[2]
    if last.isdigit():
        return f"{prerelease.removesuffix(last)}{int(last) + 1}"
    return f"{prerelease}.1"


def compare(old: Document | None, new: Document | None) -> Diff:
    """Compare two versions like `diff`, treating None as a catalog that doesn't exist."""
    present = new or old
    assert present is not None
    return diff(old or _empty_copy(present), new or _empty_copy(present))


def _empty_copy(other: Document) -> Document:
    """Return an empty copy of a catalog, to stand in for a version that doesn't exist."""
    none: Mapping[str, Any] = frozendict()
    return replace(other, version=NONE, fields=none, events=none, spans=none, metrics=none)


def diff(old: Document, new: Document) -> Diff:
    """Compare two versions of a catalog.

    Raises:
        ValueError: A version doesn't start with three numbers.
    """
    changes = (
        *_apply_rules("catalog", old, new, _NAME_RULES),
        *_apply_rules("", old, new, _DOCUMENT_RULES),
        *_diff_stability("stability", old.stability, new.stability, "{old} is now {only}{new}"),
        *_diff_fields(old, new),
        *_diff_events(old, new),
        *_diff_entries("spans", old.spans, new.spans, _SPAN_REMOVED, _diff_span),
        *_diff_metrics(old, new),
    )
    result = Diff(old.version, new.version, tuple(sorted(changes, key=_sort_key)))
    _ = result.version_fits  # raise for an invalid version now rather than when printing
    return result


def _sort_key(change: CatalogChange) -> tuple[int, str, str]:
    return IMPACTS.index(change.impact), change.path, change.reason


# --- classification of changes ---


def _always(_old: object, _new: object) -> bool:
    return True


def _was_unset(old: object, _new: object) -> bool:
    return not old


def _is_unset(_old: object, new: object) -> bool:
    return not new


def _is_baggage(_old: object, new: object) -> bool:
    return new == "baggage"


class _Rule(NamedTuple):
    """Classifies a change of one property. For each property, the first matching rule wins."""

    property_name: str
    applies: Callable[[object, object], bool]
    """Called with the old and the new value, if they differ."""
    impact: Impact
    reason: str
    """A template with the placeholders `old` and `new`."""


type _Rules = tuple[_Rule, ...]

_NAME_RULES: Final[_Rules] = (
    _Rule(
        "name",
        _always,
        "breaking",
        "the catalog {old!r} is now {new!r}: load() no longer finds the old name",
    ),
)
_DOCUMENT_RULES: Final[_Rules] = (
    _Rule("brief", _always, "patch", "reworded"),
    _Rule("schema_url", _always, "patch", "{old} is now {new}"),
    _Rule("subject", _always, "patch", "the dashboard has other filters and status rows"),
)
# Other catalogs may import any field, so a change that stops them from loading is breaking.
_FIELD_RULES: Final[_Rules] = (
    _Rule("key", _always, "breaking", "key {old!r} is now {new!r}"),
    _Rule("unit", _was_unset, "additive", "unit {old} is now {new}: the values change meaning"),
    _Rule("unit", _always, "breaking", "unit {old} is now {new}: the values change meaning"),
    _Rule(
        "attribute", _was_unset, "breaking", "had no attribute, and may now be exported as {new}"
    ),
    _Rule("attribute", _always, "breaking", "attribute {old} is now {new}"),
    _Rule(
        "sensitive",
        _was_unset,
        "breaking",
        "is now sensitive: it is not exported, and catalogs that use it as a tag fail to load",
    ),
    _Rule(
        "sensitive",
        _is_unset,
        "breaking",
        "is no longer sensitive, so its values are no longer redacted",
    ),
    _Rule(
        "high_cardinality",
        _was_unset,
        "breaking",
        "now has high cardinality: catalogs that use it as a tag fail to load",
    ),
    _Rule("high_cardinality", _is_unset, "additive", "now has low cardinality"),
    _Rule("context", _is_baggage, "breaking", "is now sent to other services as baggage"),
    _Rule("context", _was_unset, "additive", "is bound to a context"),
    _Rule("context", _is_unset, "breaking", "is no longer bound to a context"),
    _Rule(
        "context",
        _always,
        "breaking",
        "context {old} is now {new}: it no longer propagates to other services",
    ),
    _Rule(
        "values",
        _was_unset,
        "breaking",
        "is now restricted to a list of values: catalogs that filter on other values fail to load",
    ),
    _Rule("values", _is_unset, "breaking", "is no longer restricted to a list of values"),
    _Rule("erlang", _always, "patch", "is read differently from Erlang nodes"),
)
_EVENT_RULES: Final[_Rules] = (
    _Rule("kind", _always, "breaking", "was a {old} event, is a {new} event"),
    _Rule(
        "severity",
        _always,
        "breaking",
        "severity {old} is now {new}: severity filters match different events",
    ),
    _Rule("log", _was_unset, "additive", "is now exported as a log record"),
    _Rule("log", _is_unset, "breaking", "is no longer exported as a log record"),
    _Rule(
        "class_only", _was_unset, "breaking", "exception messages and stack traces are now redacted"
    ),
    _Rule(
        "class_only",
        _is_unset,
        "breaking",
        "exception messages and stack traces are no longer redacted",
    ),
    _Rule("keeps_frames", _was_unset, "additive", "now exports stack frames without messages"),
    _Rule("keeps_frames", _is_unset, "breaking", "no longer has `exceptions: frames`"),
)
_USE_RULES: Final[_Rules] = (
    _Rule("required", _was_unset, "additive", "is now required"),
    _Rule("required", _is_unset, "breaking", "is now optional"),
)
_SPAN_RULES: Final[_Rules] = (
    _Rule("kind", _always, "breaking", "kind {old} is now {new}"),
    _Rule("span_name", _always, "breaking", "is exported as {new!r} instead of {old!r}"),
    _Rule("erlang", _always, "patch", "is read differently from Erlang nodes"),
)
_METRIC_RULES: Final[_Rules] = (
    _Rule("instrument", _always, "breaking", "instrument {old} is now {new}"),
    _Rule("unit", _always, "breaking", "unit {old} is now {new}"),
    _Rule("monotonic", _always, "breaking", "monotonic {old} is now {new}"),
    _Rule("exponential", _was_unset, "breaking", "its buckets are now exponential"),
    _Rule("exponential", _is_unset, "breaking", "its buckets are no longer exponential"),
    _Rule("buckets", _always, "additive", "has different buckets"),
    _Rule("ended_by", _always, "additive", "different events remove its series"),
    _Rule("expired_by", _always, "additive", "the events that expire its series have changed"),
    _Rule("readings", _was_unset, "additive", "every value is exported"),
    _Rule("readings", _is_unset, "additive", "only the last value is exported"),
)
_EVENT_REMOVED: Final = "removed: its handlers are never called"
_KEY_REMOVED: Final = "removed: handlers that read it find no such key"
_SPAN_REMOVED: Final = "removed: its three events are never emitted"
_SCHEDULE_REMOVED: Final = "removed: its alert no longer fires, and its gauges get no data"
_METRIC_REMOVED: Final = "removed: dashboards and alerts that query it get no data"


def _apply_rules(path: str, old: object, new: object, rules: _Rules) -> Iterator[CatalogChange]:
    classified: set[str] = set()
    for rule in rules:
        name = rule.property_name
        before = getattr(old, name)
        after = getattr(new, name)
        if name not in classified and before != after and rule.applies(before, after):
            classified.add(name)
            reason = rule.reason.format(old=before, new=after)
            yield CatalogChange(rule.impact, path or name, reason)


def _diff_entries[Entry](
    section: str,
    old: Mapping[str, Entry],
    new: Mapping[str, Entry],
    removal_reason: str,
    compare: Callable[[str, Entry, Entry], Iterator[CatalogChange]],
) -> Iterator[CatalogChange]:
    """Compare the entries that both versions have, and report added and removed entries."""
    for name, entry in old.items():
        if name in new:
            yield from compare(f"{section}.{name}", entry, new[name])
        else:
            yield CatalogChange("breaking", f"{section}.{name}", removal_reason)
    for name in new:
        if name not in old:
            yield CatalogChange("additive", f"{section}.{name}", "added")


def _diff_stability(
    path: str, old: Stability, new: Stability, reason: str
) -> Iterator[CatalogChange]:
    if old != new:
        is_downgrade = _STABILITIES.index(new) < _STABILITIES.index(old)
        text = reason.format(old=old, new=new, only="only " if is_downgrade else "")
        yield CatalogChange("breaking" if is_downgrade else "additive", path, text)


def _diff_common(
    path: str,
    old: FieldSpec | EventSpec | SpanSpec | MetricSpec,
    new: FieldSpec | EventSpec | SpanSpec | MetricSpec,
) -> Iterator[CatalogChange]:
    """Compare the description, stability and deprecation, which all entries have."""
    replacement = new.deprecated.renamed_to if new.deprecated is not None else None
    if (old.brief, old.note) != (new.brief, new.note) and replacement is None:
        yield CatalogChange("patch", path, "reworded")
    reason = "stability was {old}, is {only}{new}"
    yield from _diff_stability(path, old.stability, new.stability, reason)
    if old.deprecated != new.deprecated:
        in_favor = f" in favor of {replacement}" if replacement else ""
        if new.deprecated is None:
            yield CatalogChange("additive", path, "is no longer deprecated")
        elif old.deprecated is None:
            # Only code that uses the catalog knows that the two names are the same event.
            is_renamed_event = replacement and path.startswith(("events.", "spans."))
            others = "backend queries and handlers attached without a catalog"
            caveat = f": {others} must use the new name" if is_renamed_event else ""
            yield CatalogChange("additive", path, f"is deprecated{in_favor}{caveat}")
        else:
            yield CatalogChange("patch", path, f"its deprecation notice changed{in_favor}")


# --- fields ---


def _diff_fields(old: Document, new: Document) -> Iterator[CatalogChange]:
    """Compare all fields, except for imported ones that have no effect in either version."""
    effective = _effective_fields(old) | _effective_fields(new)
    old_keys = _event_keys(old)
    new_keys = _event_keys(new)
    exported = {field.attribute for field in _iter_event_fields(old) if attribute_type(field)}
    for name in effective:
        path = f"fields.{name}"
        before = old.fields.get(name)
        after = new.fields.get(name)
        if before is None:
            # The addition or removal of an event's key is reported with that event.
            added = new.fields[name]
            if added.sensitive and added.attribute in exported:
                reason = f"marks {added.attribute} as sensitive, so it is no longer exported"
                yield CatalogChange("breaking", path, reason)
            elif added.context or (name in new.own_fields and added.key not in new_keys):
                yield CatalogChange("additive", path, "added")
        elif after is None:
            if before.context or before.key not in old_keys - new_keys:
                yield from _diff_removed_field(path, before, old, new)
        else:
            for change in _diff_field(path, before, after):
                # Rewording an imported field only requires a new version of the catalog that
                # declares it.
                if change.impact != "patch" or name in new.own_fields:
                    yield change


def _effective_fields(document: Document) -> set[str]:
    """Return the names of the declared, used, context and sensitive fields."""
    names = set(document.own_fields)
    names.update(field.name for field in _iter_event_fields(document))
    names.update(
        name for name, field in document.fields.items() if field.context or field.sensitive
    )
    return names & document.fields.keys()  # without the standard fields


def _event_keys(document: Document) -> set[str]:
    return {field.key for field in _iter_event_fields(document)}


def _iter_event_fields(document: Document) -> Iterator[FieldSpec]:
    for event in document.events.values():
        for use in (*event.measurements, *event.metadata):
            yield use.field


def _diff_removed_field(
    path: str, field: FieldSpec, old: Document, new: Document
) -> Iterator[CatalogChange]:
    protected = {(other.key, other.attribute) for other in new.fields.values() if other.sensitive}
    if field.context:
        yield CatalogChange("breaking", path, "removed: it was bound to a context")
    elif field.sensitive and (field.key, field.attribute) not in protected:
        reason = f"no longer marks {field.attribute or field.key} as sensitive"
        yield CatalogChange("breaking", path, reason)
    elif field.name in old.own_fields:
        yield CatalogChange("breaking", path, "removed: catalogs that use it fail to load")


def _diff_field(path: str, old: FieldSpec, new: FieldSpec) -> Iterator[CatalogChange]:
    if old.type != new.type:
        is_narrower = old.type in {"any", _SUPERTYPES.get(new.type)}
        is_exported_alike = attribute_type(old) == attribute_type(new)
        impact: Impact = "additive" if is_narrower and is_exported_alike else "breaking"
        yield CatalogChange(impact, path, f"type {old.type} is now {new.type}")
    yield from _apply_rules(path, old, new, _FIELD_RULES)
    if old.values and new.values:
        if removed := [repr(value) for value in old.values if value not in new.values]:
            yield CatalogChange(
                "breaking", path, f"no longer allows the values {', '.join(removed)}"
            )
        if added := [repr(value) for value in new.values if value not in old.values]:
            yield CatalogChange("additive", path, f"now also allows the values {', '.join(added)}")
    yield from _diff_common(path, old, new)


# --- events and spans ---


def _diff_events(old: Document, new: Document) -> Iterator[CatalogChange]:
    # Report an added or removed span once rather than for each of its events.
    added = new.spans.keys() - old.spans.keys()
    removed = old.spans.keys() - new.spans.keys()
    before = {
        name: event
        for name, event in old.events.items()
        if name in new.events or event.span not in removed
    }
    after = {
        name: event
        for name, event in new.events.items()
        if name in old.events or event.span not in added
    }
    yield from _diff_entries("events", before, after, _EVENT_REMOVED, _diff_event)


def _diff_event(path: str, old: EventSpec, new: EventSpec) -> Iterator[CatalogChange]:
    if old.alias_of is not None and old.alias_of == new.alias_of:
        # An alias has its target's fields, so field changes are reported for the target.
        yield from _diff_common(path, old, new)
        return
    yield from _apply_rules(path, old, new, _EVENT_RULES)
    for part, old_uses, new_uses in (
        ("measurements", old.measurements, new.measurements),
        ("metadata", old.metadata, new.metadata),
    ):
        before = {use.key: use for use in old_uses}
        after = {use.key: use for use in new_uses}
        yield from _diff_entries(f"{path}.{part}", before, after, _KEY_REMOVED, _diff_use)
    if old.kind == "point" or new.kind == "point":
        # A span event's description is derived from the span's, where changes are reported.
        yield from _diff_common(path, old, new)


def _diff_use(path: str, old: Use, new: Use) -> Iterator[CatalogChange]:
    yield from _apply_rules(path, old, new, _USE_RULES)
    if old.field.name != new.field.name:
        yield from _diff_field(path, old.field, new.field)


def _diff_span(path: str, old: SpanSpec, new: SpanSpec) -> Iterator[CatalogChange]:
    before = replace(old, span_name=old.span_name or old.name)
    after = replace(new, span_name=new.span_name or new.name)
    yield from _apply_rules(path, before, after, _SPAN_RULES)
    if added := [name for name in new.expected if name not in old.expected]:
        reason = f"{', '.join(added)}: no longer counts as a failure, so failure alerts miss it"
        yield CatalogChange("breaking", path, reason)
    if removed := [name for name in old.expected if name not in new.expected]:
        yield CatalogChange("additive", path, f"{', '.join(removed)}: now counts as a failure")
    yield from _diff_entries(
        path, _index_schedules(old), _index_schedules(new), _SCHEDULE_REMOVED, _diff_schedule
    )
    yield from _diff_common(path, old, new)


def _index_schedules(span: SpanSpec) -> dict[str, Schedule]:
    """Return a span's schedules by their path, such as `schedule.task=report`."""
    return {
        ".".join(["schedule", *map("=".join, schedule.job.items())]): schedule
        for schedule in span.schedules
    }


def _diff_schedule(path: str, old: Schedule, new: Schedule) -> Iterator[CatalogChange]:
    for key, before, after in (("every", old.every, new.every), ("grace", old.grace, new.grace)):
        if seconds(before) != seconds(after):
            yield CatalogChange("additive", path, f"{key} {before} is now {after}")
    if dict(old.retired) != dict(new.retired):
        yield CatalogChange("additive", path, "has other retired services")
    yield from _diff_routing(path, old, new)


# --- metrics ---


def _diff_metrics(old: Document, new: Document) -> Iterator[CatalogChange]:
    current_names = {event.name: event.alias_of or event.name for event in new.events.values()}
    before = {
        name: replace(
            _without_unused_measurement(metric, old),
            events=tuple(current_names.get(event, event) for event in metric.events),
        )
        for name, metric in old.declared_metrics.items()
    }
    after = {
        name: _without_unused_measurement(metric, new)
        for name, metric in new.declared_metrics.items()
    }
    yield from _diff_entries("metrics", before, after, _METRIC_REMOVED, _diff_metric)


def _without_unused_measurement(metric: MetricSpec, document: Document) -> MetricSpec:
    """Remove a counter's measurement if every event has it, because it then changes no count."""
    if metric.instrument != "counter" or metric.measurement is None:
        return metric
    for name in metric.events:
        event = document.events.get(name)
        uses = () if event is None else event.measurements
        if not any(use.required and use.field == metric.measurement for use in uses):
            return metric
    return replace(metric, measurement=None)


def _diff_metric(path: str, old: MetricSpec, new: MetricSpec) -> Iterator[CatalogChange]:
    for label, before, after in (
        ("measurement", _measurement_key(old), _measurement_key(new)),
        ("keep", _format_conditions(old.keep), _format_conditions(new.keep)),
        ("drop", _format_conditions(old.drop), _format_conditions(new.drop)),
    ):
        if before != after:
            yield CatalogChange("breaking", path, f"{label} {before} is now {after}")
    yield from _apply_rules(path, old, new, _METRIC_RULES)
    yield from _diff_queries(path, old, new)
    if old.workers != new.workers:
        # `last` could already be any single worker's value, so only `sum` produces values that
        # consumers haven't seen.
        is_compatible = old.workers == "last" and new.workers != "sum"
        reason = f"worker aggregation {old.workers!r} is now {new.workers!r}"
        yield CatalogChange("additive" if is_compatible else "breaking", path, reason)
    if old.cardinality_limit != new.cardinality_limit:
        is_lowered = new.cardinality_limit < old.cardinality_limit
        reason = f"cardinality limit {old.cardinality_limit} is now {new.cardinality_limit}"
        reason += ": series beyond the limit are merged" if is_lowered else ""
        yield CatalogChange("breaking" if is_lowered else "patch", path, reason)
    yield from _diff_alerts(f"{path}.alert", old, new)
    yield from _diff_members(path, "event", old.events, new.events)
    yield from _diff_members(path, "tag", _list_tags(old), _list_tags(new))
    yield from _diff_common(path, old, new)


def _measurement_key(metric: MetricSpec) -> str | None:
    return metric.measurement.key if metric.measurement else None


def _diff_queries(path: str, old: MetricSpec, new: MetricSpec) -> Iterator[CatalogChange]:
    """Report the metric and label names that change in Prometheus queries."""
    old_name = metric_name(old.name, old.unit, otel_instrument(old))
    new_name = metric_name(new.name, new.unit, otel_instrument(new))
    if old_name != new_name:
        yield CatalogChange("breaking", path, f"is {new_name} in Prometheus instead of {old_name}")
    before = {tag.key: label_name(tag.attribute or "") for tag in old.tags}
    for tag in new.tags:
        label = label_name(tag.attribute or "")
        if (old_label := before.get(tag.key, label)) != label:
            reason = f"tag {tag.key!r} is the label {label} in Prometheus instead of {old_label}"
            yield CatalogChange("breaking", path, reason)


def _diff_alerts(path: str, old: MetricSpec, new: MetricSpec) -> Iterator[CatalogChange]:
    has_two_thresholds = any(alert.when is None for alert in (*old.other_alerts, *new.other_alerts))

    def path_of(alert: Alert) -> str:
        return f"{path}.{alert.kind}" if alert.when or has_two_thresholds else path

    before = {path_of(alert): alert for alert in old.alerts}
    after = {path_of(alert): alert for alert in new.alerts}
    for alert_path in before | after:
        if alert_path not in after:
            yield CatalogChange("breaking", alert_path, "removed: it no longer fires")
        elif alert_path not in before:
            yield CatalogChange("additive", alert_path, "added")
        else:
            yield from _diff_alert(alert_path, before[alert_path], after[alert_path], new.brief)
            yield from _diff_alert_tags(alert_path, old, new, after[alert_path])


def _diff_alert(path: str, before: Alert, after: Alert, brief: str) -> Iterator[CatalogChange]:
    if differences := [
        f"{new_condition} instead of {old_condition}"
        for old_condition, new_condition in zip(
            _alert_conditions(before), _alert_conditions(after), strict=True
        )
        if old_condition != new_condition
    ]:
        reason = f"fires under different conditions: {'; '.join(differences)}"
        yield CatalogChange("additive", path, reason)
    yield from _diff_routing(path, before, after)
    # The summary defaults to the metric's brief, whose change is reported for the metric.
    if after.summary not in {before.summary, brief} or before.note != after.note:
        yield CatalogChange("patch", path, "reworded")


def _diff_routing(
    path: str, before: Alert | Schedule, after: Alert | Schedule
) -> Iterator[CatalogChange]:
    if before.severity != after.severity:
        yield CatalogChange("additive", path, f"severity {before.severity} is now {after.severity}")
    if dict(before.labels) != dict(after.labels):
        reason = f"has the labels {dict(after.labels)} instead of {dict(before.labels)}"
        yield CatalogChange("additive", path, reason)


def _diff_alert_tags(
    path: str, old: MetricSpec, new: MetricSpec, alert: Alert
) -> Iterator[CatalogChange]:
    """Report new tags that split the total that an alert evaluates."""
    instrument = otel_instrument(new)
    if alert.when is None:
        evaluates_total = instrument in {"counter", "updowncounter"}
    else:
        evaluates_total = alert.when == "stalled" and instrument != "gauge"
    new_tags = [tag for tag in _list_tags(new) if tag not in _list_tags(old)]
    if instrument != "updowncounter" and not alert.above:  # such an alert sums over all outcomes
        new_tags = [tag for tag in new_tags if tag != "error.type"]
    if new_tags and evaluates_total:
        effect = "stop firing" if alert.above else "fire although the total is high enough"
        reason = (
            f"is now evaluated separately for each {' and '.join(new_tags)}, so it may {effect}"
        )
        yield CatalogChange("breaking", path, reason)


def _alert_conditions(alert: Alert) -> tuple[str, ...]:
    dropped = sorted(f"{tag} in {sorted(map(str, values))}" for tag, values in alert.drop)
    return (
        f"{'above' if alert.above else 'below'} {alert.threshold:.12g}",
        f"quantile {alert.quantile}",
        f"over {alert.over}",
        f"for {alert.hold}",
        f"drop {', '.join(dropped) or 'nothing'}",
    )


def _format_conditions(conditions: tuple[Condition, ...]) -> str:
    return (
        ", ".join(
            f"{condition.field.key} in {sorted(map(str, condition.values))}"
            for condition in sorted(conditions, key=lambda condition: condition.field.key)
        )
        or "nothing"
    )


def _list_tags(metric: MetricSpec) -> tuple[str, ...]:
    return (*(tag.key for tag in metric.tags), *(("error.type",) if metric.error_type else ()))


def _diff_members(
    path: str, label: str, old: tuple[str, ...], new: tuple[str, ...]
) -> Iterator[CatalogChange]:
    for name in old:
        if name not in new:
            yield CatalogChange("breaking", path, f"{label} {name!r} removed")
    for name in new:
        if name not in old:
            yield CatalogChange("additive", path, f"{label} {name!r} added")
