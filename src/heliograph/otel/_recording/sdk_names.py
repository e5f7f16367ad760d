# SPDX-License-Identifier: Apache-2.0
"""Compatibility imports for OpenTelemetry's logs API and SDK.

Version 1.46 renamed these modules and deprecated the old names. Version 1.45 completed the support
for log record limits.
"""

from __future__ import annotations

from inspect import signature
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    # Type checking uses the pinned version, which has the old names.
    from opentelemetry._logs import (
        Logger,
        LoggerProvider,
        LogRecord,
        SeverityNumber,
        get_logger_provider,
        set_logger_provider,
    )
    from opentelemetry.sdk._logs import LoggerProvider as SdkLoggerProvider
    from opentelemetry.sdk._logs import (
        LogRecordLimits,
        LogRecordProcessor,
        ReadableLogRecord,
        ReadWriteLogRecord,
    )
else:
    try:
        from opentelemetry.logs import (
            Logger,
            LoggerProvider,
            LogRecord,
            SeverityNumber,
            get_logger_provider,
            set_logger_provider,
        )
        from opentelemetry.sdk.logs import LoggerProvider as SdkLoggerProvider
        from opentelemetry.sdk.logs import (
            LogRecordLimits,
            LogRecordProcessor,
            ReadableLogRecord,
            ReadWriteLogRecord,
        )
    except ImportError:
        from opentelemetry._logs import (
            Logger,
            LoggerProvider,
            LogRecord,
            SeverityNumber,
            get_logger_provider,
            set_logger_provider,
        )
        from opentelemetry.sdk._logs import LoggerProvider as SdkLoggerProvider
        from opentelemetry.sdk._logs import (
            LogRecordLimits,
            LogRecordProcessor,
            ReadableLogRecord,
            ReadWriteLogRecord,
        )

_PROVIDER_TAKES_LIMITS: Final = "log_record_limits" in signature(SdkLoggerProvider).parameters

if not TYPE_CHECKING and not _PROVIDER_TAKES_LIMITS:

    class LogRecordLimits(LogRecordLimits):
        """Log record limits with the arguments of 1.45, where a length of -1 is unlimited."""

        def __init__(
            self,
            max_log_record_attributes: int | None = None,
            max_log_record_attribute_length: int = -1,
            **_fallbacks: int,
        ) -> None:
            if max_log_record_attributes is None:
                super().__init__()  # reads the environment, and raises if a value is invalid
            else:
                length = max_log_record_attribute_length
                self.max_attributes = max_log_record_attributes
                self.max_attribute_length = None if length < 0 else length
            self.max_log_record_attributes = self.max_attributes
            self.max_log_record_attribute_length = self.max_attribute_length


class EventLogRecord(LogRecord):
    """The record of an event. Its body needs no redaction, since it only repeats its attributes."""


def limit_options(limits: LogRecordLimits) -> dict[str, Any]:
    """Return the keyword arguments that pass `limits` to an SDK logger provider.

    Before 1.45, there are none, and its loggers read the general limits from the environment.
    """
    return {"log_record_limits": limits} if _PROVIDER_TAKES_LIMITS else {}


__all__ = [
    "EventLogRecord",
    "LogRecord",
    "LogRecordLimits",
    "LogRecordProcessor",
    "Logger",
    "LoggerProvider",
    "ReadWriteLogRecord",
    "ReadableLogRecord",
    "SdkLoggerProvider",
    "SeverityNumber",
    "get_logger_provider",
    "limit_options",
    "set_logger_provider",
]
