# SPDX-License-Identifier: Apache-2.0
"""The redaction of the export, whose rules for values the built-in handlers share.

The encoder applies it to spans and log records in the export thread, which covers every exporter
and the disk buffer. A value is redacted earlier if it belongs to an event, is about to be
truncated, or is passed to the application's providers or log formatters. Redacting a value again
doesn't change it.
"""

from __future__ import annotations

import logging
import os
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property, partial
from typing import Any, Final

from heliograph._core.policy import Policy
from heliograph._secret_patterns.scanner import (
    MAX_SHORT_TEXT_LENGTH,
    SecretScanner,
    is_credential_field,
    is_secret_field,
    redact_text,
)
from heliograph._secret_patterns.truncation import redact_and_truncate
from heliograph._secret_patterns.urls import (
    ALLOW_NAMES_VARIABLE,
    HTTP_ROUTE,
    REDACTED,
    URL_ATTRIBUTES,
    is_secret,
    redact_urls_in,
    redacted_urls,
)
from heliograph._util.files.problems import shorten, single_line
from heliograph._util.flags import parse_flag
from heliograph._util.lazy_patterns import lazy_pattern
from heliograph.catalog._mapping.exported import EXCEPTION_MESSAGE, EXCEPTION_STACKTRACE, TRUNCATED
from heliograph.catalog._model import FieldSpec
from heliograph.catalog._redaction.credential_fields import is_presumed_secret
from heliograph.catalog._redaction.secret_routes import SecretRoutes

_log: Final = logging.getLogger("heliograph")

DEFAULT_MAX_LENGTH: Final = 262_144
"""The limit for other libraries' strings. It holds a prompt of about 60,000 tokens."""
_MIN_MARKED_LENGTH: Final = 256  # under a lower limit, the mark would displace much of the value

_STATEMENTS: Final = frozenset({"db.statement", "db.query.text"})
# These quote arbitrary values, even if a catalog declares them.
_MESSAGES: Final = _STATEMENTS | {EXCEPTION_MESSAGE, EXCEPTION_STACKTRACE}
# Backends group by these, and a value such as `auth:login` only resembles a secret.
_OPERATION_NAMES: Final = frozenset(
    {
        HTTP_ROUTE,
        TRUNCATED,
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
        max_length: The length limit for other libraries' strings, which a bridge may raise. A
            bridge applies a lower limit itself, when it records a value.
    """

    def __init__(self) -> None:
        self.routes: SecretRoutes = SecretRoutes()
        self.harmless_names: set[str] = set()
        self.max_length: int = DEFAULT_MAX_LENGTH
        self._has_truncated = False
        self._noted: set[tuple[str, str]] = set()
        self._unreported: deque[tuple[str, str]] = deque()

    def note_masked(self, name: str) -> None:
        """Record that a value was masked because of its name."""
        self._note(
            "The value of %s is masked, because its name suggests a secret. If it is harmless, "
            f"add the name to {ALLOW_NAMES_VARIABLE}.",
            name,
        )

    def note_credential(self, key: str) -> None:
        """Record that a declared field was withheld because of its name."""
        self._note(
            "The declared field %s is withheld, because its name means a secret. Give it "
            "'sensitivity: sensitive', or 'sensitivity: public' if it is harmless, and regenerate "
            "the catalog's module if it has one.",
            key,
        )

    def note_truncated(self, name: str, max_length: int) -> None:
        """Record that another library's string was truncated. Only the first one is logged."""
        if not self._has_truncated:
            self._has_truncated = True
            message = (
                f"The value of %s was truncated to {max_length:,} characters. To change that "
                "limit, set OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT or pass attribute_limits. Further "
                "truncations are not logged."
            )
            self._unreported.append((message, shorten(name, _MAX_LOGGED_NAME_LENGTH)))

    def _note(self, message: str, name: str) -> None:
        notice = message, shorten(name, _MAX_LOGGED_NAME_LENGTH)
        if notice not in self._noted and len(self._noted) < _MAX_LOGGED_NAMES:
            self._noted.add(notice)
            self._unreported.append(notice)

    def report(self) -> None:
        """Log the new notices. That can block, so the export only does it after delivery."""
        while self._unreported:
            with suppress(IndexError):  # another thread has taken the last notice
                message, name = self._unreported.popleft()
                _log.warning(message, single_line(redact_text(name)))


observations: Final = Observations()


class ExportRedactor:
    """Applies the rule, for as long as the known catalogs stay the same.

    Args:
        policy: The declarations of all known catalogs.
        keys: The sensitive keys, which are masked even if the search for secrets is turned off.

    Attributes:
        values: Redacts the values that no catalog declares.
        sensitive_values: Only masks the sensitive keys.
    """

    def __init__(self, policy: Policy, keys: frozenset[str]) -> None:
        self.values: SecretScanner = SecretScanner(keys, _is_search_enabled())
        self.sensitive_values: SecretScanner = SecretScanner(keys, finds_secrets=False)
        self._policy = policy

    @cached_property
    def declared(self) -> frozenset[str]:
        """The attributes that a catalog declares, apart from those that quote arbitrary values."""
        policy = self._policy
        events = [*policy.metadata_attributes.values(), *policy.measurement_attributes.values()]
        declared = {name for attributes in events for name in attributes.values()}
        declared.update(*policy.context_attributes.values())
        # Instrumentations set URL attributes too, which a built-in catalog may declare.
        return frozenset(declared - _MESSAGES - URL_ATTRIBUTES)

    def message(self, message: Any) -> Any:
        """Redact a log record's body, a status, or the text of an exception."""
        if type(message) is not str:
            return self._value(message)
        if "/" in message and self.values.finds_secrets:
            message = observations.routes.redact(message)
        return self.values.text(message)

    def body(self, body: Any, max_length: int | None = None) -> Any:
        """Like `message`, for another library's value, which has a length limit."""
        if body is None:
            return None
        if type(body) is str and len(body) <= MAX_SHORT_TEXT_LENGTH and max_length is None:
            return self.message(body)  # a fast path
        return self._limit("a message", body, max_length, self.message)

    def omits(self, field: FieldSpec) -> bool:
        """Return whether a declared field is withheld because of its name."""
        return self.values.finds_secrets and is_presumed_secret(field) and is_secret(field.key)

    def hides(self, name: str, value: object) -> bool:
        """Return whether an undeclared field's name suggests that its value is a secret."""
        if not (is_secret(name) and self.values.finds_secrets):  # the first is cached
            return False
        if name in observations.harmless_names or _IDENTIFIER.fullmatch(name):
            return False
        return value is not None and is_secret_field(name, value)

    def masks_declared(self, key: str, value: object) -> bool:
        """Return whether a declared field that isn't marked public is masked, and note its key."""
        is_hidden = self.values.finds_secrets and is_credential_field(key, value)
        if is_hidden:
            observations.note_credential(key)
        return is_hidden

    def masks(self, name: str, value: object) -> bool:
        """Return `hides`, and note the name if its value is about to be masked."""
        is_hidden = self.hides(name, value)
        if is_hidden and not (type(value) is str and value == REDACTED):
            observations.note_masked(name)
        return is_hidden

    def attribute(self, name: str, value: Any, max_length: int | None = None) -> Any:
        """Redact the value of a span's, an event's, a link's or a log record's attribute.

        Args:
            name: The attribute's name.
            value: Its value.
            max_length: The length limit of its strings. Defaults to that of `observations`.
        """
        kind = type(value)
        if kind in _NUMBER_TYPES or (
            kind is str and len(value) <= MAX_SHORT_TEXT_LENGTH and max_length is None
        ):
            return self._attribute(name, value)  # a fast path
        return self._limit(name, value, max_length, partial(self._attribute, name))

    def _attribute(self, name: str, value: Any) -> Any:
        if name in _OPERATION_NAMES:
            return value
        if name in self.declared:  # a library may have set it, instead of an event
            return self.values.declared_text(value) if type(value) is str else value
        if is_secret(name) and self.masks(name, value):  # the first test is cached, and so faster
            return (REDACTED,) if type(value) in {list, tuple} else REDACTED
        if type(value) is not str:
            return value if type(value) in _NUMBER_TYPES else self._value(value)
        if name in _STATEMENTS:
            return self.values.statement(value)
        if name == EXCEPTION_STACKTRACE and len(value) > MAX_SHORT_TEXT_LENGTH:
            # Its frames are short enough to be cached, and they repeat.
            return "\n".join(map(self.message, _BEFORE_FRAME.split(value)))
        # A URL attribute has been redacted with its own route, and not with one that it resembles.
        if "/" in value and name not in URL_ATTRIBUTES:
            return self.message(value)
        return self.values.text(value)

    def attributes(
        self, attributes: Mapping[str, Any] | None, max_length: int | None = None
    ) -> dict[str, Any]:
        """Return a redacted copy of some attributes, whose URLs must not be truncated yet."""
        attributes = dict(attributes or {})
        attributes |= redacted_urls(attributes)
        return {
            name: self.attribute(str(name), value, max_length) for name, value in attributes.items()
        }

    def _limit(
        self, name: str, value: Any, max_length: int | None, redact: Callable[[Any], Any]
    ) -> Any:
        """Redact a value, without searching more of its strings than their limit keeps."""
        limit = observations.max_length if max_length is None else max_length

        def truncate(text: str) -> str:
            observations.note_truncated(name, limit)
            mark = f"… ({len(text)} characters)" if limit >= _MIN_MARKED_LENGTH else ""
            return redact_and_truncate(text, limit - len(mark), redact) + mark

        def truncate_items(item: Any) -> Any:
            if isinstance(item, str | bytes) and len(item) <= limit:
                return item
            if isinstance(item, str):
                return truncate(item)
            if isinstance(item, bytes):
                return truncate(item.decode(errors="surrogateescape")).encode(
                    errors="surrogateescape"
                )
            if isinstance(item, Mapping):
                return {key: truncate_items(inner) for key, inner in item.items()}
            return type(item)(map(truncate_items, item)) if type(item) in {list, tuple} else item

        if type(value) is str:
            return redact(value) if len(value) <= limit else truncate(value)
        try:
            return redact(truncate_items(value))
        except Exception:  # noqa: BLE001 - as in `_value`
            return REDACTED

    def _value(self, value: object) -> Any:
        try:
            return self.values.value(value)
        except Exception:  # noqa: BLE001 - a value's methods can raise anything, and it may be cyclic
            return REDACTED


def redact_tags(attributes: Any) -> Any:
    """Redact the URLs in the attributes of a metric that the OpenTelemetry SDK aggregates."""
    if not isinstance(attributes, Mapping):
        return attributes

    def redact(value: object) -> object:
        if type(value) is list or type(value) is tuple:
            return type(value)(map(redact, value))
        return redact_urls_in(value) if isinstance(value, str) else value

    attributes = {**attributes, **redacted_urls(attributes)}
    return {name: redact(value) for name, value in attributes.items()}


def _is_search_enabled() -> bool:
    try:
        return parse_flag(os.environ.get("HELIOGRAPH_REDACT_SECRETS", "").strip() or "true")
    except ValueError:  # `configure` reports the invalid value
        return True
