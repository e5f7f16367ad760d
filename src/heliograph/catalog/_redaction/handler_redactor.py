# SPDX-License-Identifier: Apache-2.0
"""Applies the export's redaction to the values that the built-in handlers write.

Values are redacted before a handler truncates them. An object that has something to hide is
replaced by its redacted `plain` form.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial
from traceback import StackSummary
from typing import Any, Final

from heliograph import Error
from heliograph._core.spans import SPAN_CONTEXT
from heliograph._plain import STRINGIFIED_TYPES, WIDE, Plain
from heliograph._secret_patterns.truncation import SCAN_MARGIN
from heliograph._secret_patterns.urls import REDACTED, redact_declared
from heliograph._util.tracebacks import format_traceback
from heliograph.catalog._mapping.exported import REPORTS
from heliograph.catalog._redaction.bound_rules import RuleCache
from heliograph.catalog._redaction.export_redactor import observations
from heliograph.catalog._redaction.sensitive_values import (
    find_exceptions,
    remember_values,
    sensitive_texts,
)
from heliograph.catalog._redaction.text_masking import mask_texts

_SCALAR_TYPES: Final = frozenset({str, int, float, bool, type(None)})
_TEXT_TYPES: Final = (str, bytes, Enum, *STRINGIFIED_TYPES)
_STANDARD_KEYS: Final = frozenset({SPAN_CONTEXT, "duration", "monotonic_time", "system_time"})
_MAX_SCANNED_LENGTH: Final = WIDE.text + SCAN_MARGIN


class HandlerRedactor:
    """Redacts the fields of one handler's events.

    Args:
        rules: Provides the handler's current rules.
        exported: Whether the handler's output may be exported, so that `attribute: none` applies.
    """

    def __init__(self, rules: RuleCache, *, exported: bool) -> None:
        self._get_rules = rules.current
        self._exported = exported

    def quoted_values(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> Sequence[str]:
        """Return the sensitive texts that the exceptions in an event's metadata may quote."""
        with suppress(Exception):  # a custom mapping can raise anything
            values = [*metadata.values()]
            if _SCALAR_TYPES.issuperset(map(type, values)):
                return ()
            exceptions = [*find_exceptions(values)]
            # A report's sensitive fields are all of another event's values, public or not.
            if event not in REPORTS:
                for exception in exceptions:
                    remember_values(exception, event, measurements, metadata)
            return sensitive_texts(*exceptions) if exceptions else ()
        return ()

    def redact(
        self,
        fields: Mapping[str, Any],
        declared: Collection[str],
        hidden: Collection[str],
        quoted: Sequence[str] = (),
        *,
        messages: bool = True,
    ) -> Mapping[str, Any]:
        """Redact an event's measurements or metadata.

        Args:
            fields: The values by key.
            declared: The keys that the event's catalog declares.
            hidden: The keys that the handler omits, whose values needn't be read.
            quoted: The result of `quoted_values`.
            messages: Whether the handler shows the messages of exceptions.
        """
        try:
            redacted = {**fields}
        except Exception:  # noqa: BLE001 - `pairs` describes anything else under this key too
            redacted = {"…": fields}
        rules = self._get_rules()
        redactor = rules.redactor if self._exported else rules.local_redactor
        for key, value in redacted.items():
            if key in _STANDARD_KEYS or key in hidden:
                continue
            is_declared = key in declared or rules.is_declared(key)
            name = key if type(key) is str else str(redactor.values.simplify(key))
            if not is_declared and redactor.masks(name, value):
                redacted[key] = REDACTED
            elif type(value) is str:
                head = value[:_MAX_SCANNED_LENGTH]
                text = redact_declared(head) if is_declared else redactor.message(head)
                if text != head:
                    redacted[key] = text
            elif type(value) not in _SCALAR_TYPES and type(value) is not StackSummary:
                simplified = redactor.values.simplify(value, messages=messages)
                masked = _map_strings(simplified, partial(mask_texts, sensitive=quoted))
                if is_declared and _is_data(value, simplified):
                    masked = _map_strings(redactor.declared_values.value(masked), redact_declared)
                else:
                    masked = _map_strings(redactor.values.value(masked), redactor.message)
                if masked != simplified:
                    redacted[key] = masked
        observations.report()
        return redacted

    def redacted_traceback(self, exception: BaseException) -> str | None:
        """Return an exception's redacted traceback, or None if it has nothing to hide."""
        text = format_traceback(exception).rstrip()
        masked = mask_texts(text, sensitive_texts(exception))
        redacted: str = self._get_rules().redactor.message(masked)
        return None if redacted == text else redacted


def _is_data(value: object, simplified: Plain) -> bool:
    """Return False for an error or an object's `repr`, whose text no catalog can vouch for."""
    if isinstance(simplified, str):
        return issubclass(type(value), _TEXT_TYPES)
    return type(value) is not Error and not any(True for _ in find_exceptions([value]))


def _map_strings(value: Plain, redact: Callable[[str], str]) -> Plain:
    if isinstance(value, dict):
        return {key: _map_strings(item, redact) for key, item in value.items()}
    if isinstance(value, list):
        return [_map_strings(item, redact) for item in value]
    return redact(value) if isinstance(value, str) else value
