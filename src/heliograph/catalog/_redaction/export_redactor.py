# SPDX-License-Identifier: Apache-2.0
"""The redaction rule that the export and the built-in handlers share.

It applies to messages, statuses, exceptions, and every attribute or field that no catalog declares.
It never changes a span's name or a metric's tags, because that would merge operations and series.

The encoder applies it to spans and log records in the export thread, which covers every exporter
and the disk buffer. A value is redacted earlier if it is about to be truncated, or passed to the
application's providers or log formatters. Redacting a value again doesn't change it.
"""

from __future__ import annotations

import logging
import os
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

from heliograph._core.policy import Policy
from heliograph._secret_patterns.scanner import (
    MAX_CACHED_TEXT_LENGTH,
    SecretScanner,
    is_secret_field,
    redact_text,
)
from heliograph._secret_patterns.urls import (
    HTTP_ROUTE,
    REDACTED,
    URL_ATTRIBUTES,
    is_secret,
    redacted_urls,
)
from heliograph._util.files.problems import shorten, single_line
from heliograph._util.flags import parse_flag
from heliograph._util.lazy_patterns import lazy_pattern
from heliograph.catalog._mapping.exported import EXCEPTION_MESSAGE, EXCEPTION_STACKTRACE, TRUNCATED
from heliograph.catalog._redaction.secret_routes import SecretRoutes

_log: Final = logging.getLogger("heliograph")

_STATEMENTS: Final = frozenset({"db.statement", "db.query.text"})
# These quote arbitrary values, even if a catalog declares them.
_MESSAGES: Final = _STATEMENTS | {EXCEPTION_MESSAGE, EXCEPTION_STACKTRACE}
# Backends group by these, and a value such as `auth:login` only resembles a secret.
_OPERATION_NAMES: Final = frozenset(
    {
        HTTP_ROUTE,
        "celery.task_name",
        "code.function",
        "code.function.name",
        "faas.name",
        "messaging.destination.name",
        "rpc.method",
    }
)
# They also group by these identifiers, whose names only resemble a secret's.
_IDENTIFIER: Final = lazy_pattern(
    r"(?!.*\.(?:header|metadata|parameter)\.)(?:.*\.)?(?:session\.id|secret\.arn|\w+\.(?:session_id|port))"
)
_BEFORE_FRAME: Final = lazy_pattern(r'\n(?=  File ")')
_NUMBER_TYPES: Final = frozenset({int, float, bool})
_MAX_LOGGED_NAMES: Final = 100
_MAX_LOGGED_NAME_LENGTH: Final = 100


class Observations:
    """What the process has learned about its attributes, which outlives any one `ExportRedactor`.

    Attributes:
        routes: The routes of the requests so far.
        harmless_names: The attributes of undeclared events that only look secret because of their
            namespace, such as `token.issuer` for the event `token.refreshed`.
    """

    def __init__(self) -> None:
        self.routes: SecretRoutes = SecretRoutes()
        self.harmless_names: set[str] = set()
        self._masked_names: set[str] = set()
        self._unreported: deque[str] = deque()

    def note_masked(self, name: str) -> None:
        """Record that a value was masked because of its name."""
        shown = shorten(name, _MAX_LOGGED_NAME_LENGTH)
        if shown not in self._masked_names and len(self._masked_names) < _MAX_LOGGED_NAMES:
            self._masked_names.add(shown)
            self._unreported.append(shown)

    def report(self) -> None:
        """Log the new masked names. That can block, so the export only does it after delivery."""
        while self._unreported:
            with suppress(IndexError):  # another thread has taken the last name
                _log.warning(
                    "The value of %s is masked, because its name suggests a secret. If it is "
                    "harmless, rename it, declare it in a catalog, or set "
                    "HELIOGRAPH_REDACT_SECRETS to false.",
                    single_line(redact_text(self._unreported.popleft())),
                )


observations: Final = Observations()


class ExportRedactor:
    """Applies the rule, for as long as the known catalogs stay the same.

    Args:
        policy: The declarations of all known catalogs.
        keys: The sensitive keys, which are masked even if the search for secrets is turned off.

    Attributes:
        values: Redacts the values that no catalog declares.
        declared_values: Only masks the sensitive keys, as in a declared field's object.
    """

    def __init__(self, policy: Policy, keys: frozenset[str]) -> None:
        self.values: SecretScanner = SecretScanner(keys, _is_search_enabled())
        self.declared_values: SecretScanner = SecretScanner(keys, finds_secrets=False)
        self._policy = policy

    @cached_property
    def exempt(self) -> frozenset[str]:
        """The attributes that are never changed: the declared ones, and operations' names."""
        policy = self._policy
        events = [*policy.metadata_attributes.values(), *policy.measurement_attributes.values()]
        declared = {name for attributes in events for name in attributes.values()}
        declared.update(*policy.context_attributes.values())
        # Instrumentations set URL attributes too, which a built-in catalog may declare.
        return frozenset(declared - _MESSAGES - URL_ATTRIBUTES) | _OPERATION_NAMES | {TRUNCATED}

    def message(self, message: Any) -> Any:
        """Redact a log record's body, a status, or the text of an exception."""
        if type(message) is not str:
            return self._value(message)
        if "/" in message and self.values.finds_secrets:
            message = observations.routes.redact(message)
        return self.values.text(message)

    def hides(self, name: str, value: object) -> bool:
        """Return whether an undeclared field's name suggests that its value is a secret."""
        if not (is_secret(name) and self.values.finds_secrets):  # the first is cached
            return False
        if name in observations.harmless_names or _IDENTIFIER.fullmatch(name):
            return False
        return value is not None and is_secret_field(name, value)

    def masks(self, name: str, value: object) -> bool:
        """Return `hides`, and note the name if its value is about to be masked."""
        is_hidden = self.hides(name, value)
        if is_hidden and not (type(value) is str and value == REDACTED):
            observations.note_masked(name)
        return is_hidden

    def attribute(self, name: str, value: Any) -> Any:
        """Redact the value of a span's, an event's, a link's or a log record's attribute."""
        if name in self.exempt:
            return value
        if is_secret(name) and self.masks(name, value):  # the first test is cached, and so faster
            return (REDACTED,) if type(value) in {list, tuple} else REDACTED
        if type(value) is not str:
            return value if type(value) in _NUMBER_TYPES else self._value(value)
        if name in _STATEMENTS:
            return self.values.statement(value)
        if name == EXCEPTION_STACKTRACE and len(value) > MAX_CACHED_TEXT_LENGTH:
            # Its frames are short enough to be cached, and they repeat.
            return "\n".join(map(self.message, _BEFORE_FRAME.split(value)))
        # A URL attribute has been redacted with its own route, and not with one that it resembles.
        if "/" in value and name not in URL_ATTRIBUTES:
            return self.message(value)
        return self.values.text(value)

    def attributes(self, attributes: Mapping[str, Any] | None) -> dict[str, Any]:
        """Return a redacted copy of some attributes, whose URLs must not be truncated yet."""
        attributes = dict(attributes or {})
        attributes |= redacted_urls(attributes)
        return {name: self.attribute(str(name), value) for name, value in attributes.items()}

    def _value(self, value: object) -> Any:
        try:
            return self.values.value(value)
        except Exception:  # noqa: BLE001 - a value's methods can raise anything, and it may be cyclic
            return REDACTED


def _is_search_enabled() -> bool:
    try:
        return parse_flag(os.environ.get("HELIOGRAPH_REDACT_SECRETS", "").strip() or "true")
    except ValueError:  # `configure` reports the invalid value
        return True
