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
from string.templatelib import Template
from traceback import StackSummary
from typing import Any, Final

from heliograph._core.policy import record
from heliograph._core.spans import SPAN_CONTEXT
from heliograph._plain import STRINGIFIED_TYPES, WIDE, Plain
from heliograph._secret_patterns.scanner import restore_permissions
from heliograph._secret_patterns.truncation import SCAN_MARGIN, redact_and_truncate
from heliograph._secret_patterns.urls import REDACTED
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
_MAX_KEPT_LENGTH: Final = WIDE.text + SCAN_MARGIN  # the handler truncates it, and marks that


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
        public: Collection[str] = (),
        messages: bool = True,
    ) -> Mapping[str, Any]:
        """Redact an event's measurements or metadata.

        Args:
            fields: The values by key.
            declared: The keys that the event's catalog declares.
            hidden: The keys that the handler omits, whose values needn't be read.
            quoted: The result of `quoted_values`.
            public: The declared keys that are harmless despite a name such as `password`.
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
            masks = redactor.masks_declared if is_declared else redactor.masks
            is_public = key in (public if key in declared else record.policy.public_context)
            redact = redactor.values.declared_text if is_declared else redactor.message
            if not (is_declared and is_public) and masks(name, value):
                redacted[key] = REDACTED
            elif type(value) is str:
                text = redact_and_truncate(value, _MAX_KEPT_LENGTH, redact)
                if text != value[:_MAX_KEPT_LENGTH]:
                    redacted[key] = text
            elif type(value) not in _SCALAR_TYPES and type(value) is not StackSummary:
                simplified = redactor.values.simplify(value, messages=messages)
                unquoted = _map_strings(simplified, partial(mask_texts, sensitive=quoted))
                if is_declared and issubclass(type(value), _TEXT_TYPES):
                    masked = _map_strings(redactor.sensitive_values.value(unquoted), redact)
                else:  # no catalog can vouch for a container's contents, an error or a `repr`
                    masked = _map_strings(redactor.values.value(unquoted), redactor.message)
                if is_declared:
                    masked = restore_permissions(unquoted, masked)
                if masked != simplified or type(value) is Template:
                    redacted[key] = masked
        observations.report()
        return redacted

    def redacted_traceback(self, exception: BaseException) -> str | None:
        """Return an exception's redacted traceback, or None if it has nothing to hide."""
        text = format_traceback(exception).rstrip()
        masked = mask_texts(text, sensitive_texts(exception))
        redacted: str = self._get_rules().redactor.message(masked)
        return None if redacted == text else redacted


def _map_strings(value: Plain, redact: Callable[[str], str]) -> Plain:
    if isinstance(value, dict):
        return {key: _map_strings(item, redact) for key, item in value.items()}
    if isinstance(value, list):
        return [_map_strings(item, redact) for item in value]
    return redact(value) if isinstance(value, str) else value
