# SPDX-License-Identifier: Apache-2.0
"""Compatibility imports for OpenTelemetry's logs API and SDK.

Version 1.46 renamed these modules and deprecated the old names.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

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

__all__ = [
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
    "set_logger_provider",
]
