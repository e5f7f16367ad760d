# SPDX-License-Identifier: Apache-2.0
"""Reports the environment variables that OpenTelemetry's SDK honors and `configure` doesn't.

The candidates are the variables that the installed SDK declares, so a variable that a newer SDK
introduces is reported too, and those of instrumentations never are.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from functools import cache
from typing import Final

from opentelemetry.sdk import environment_variables

_log: Final = logging.getLogger("heliograph.otel")

# The pattern is only compiled if one of the SDK's variables is set.
_HANDLED_PATTERN: Final = r"""(?x)OTEL_(
        # `configure` reads these, or leaves them to the part of the SDK that it uses.
        SDK_DISABLED | CONFIG_FILE | SERVICE_NAME | RESOURCE_ATTRIBUTES
        | EXPERIMENTAL_RESOURCE_DETECTORS | TRACES_SAMPLER(_ARG)?
        | METRIC_EXPORT_INTERVAL | METRICS_EXEMPLAR_FILTER
        | (BSP|BLRP)_(SCHEDULE_DELAY|MAX_QUEUE_SIZE|MAX_EXPORT_BATCH_SIZE)
        | (SPAN_|LOGRECORD_)?ATTRIBUTE_(COUNT|VALUE_LENGTH)_LIMIT
        | (SPAN_EVENT|SPAN_LINK|EVENT_ATTRIBUTE|LINK_ATTRIBUTE)_COUNT_LIMIT
        | EXPORTER_OTLP_(TRACES_|METRICS_|LOGS_)?
            (ENDPOINT|PROTOCOL|HEADERS|COMPRESSION|TIMEOUT|INSECURE
            |CERTIFICATE|CLIENT_KEY|CLIENT_CERTIFICATE)
        | EXPORTER_OTLP_METRICS_(TEMPORALITY_PREFERENCE|DEFAULT_HISTOGRAM_AGGREGATION)
        | PYTHON_EXPORTER_OTLP_(HTTP|GRPC)_(TRACES_|METRICS_|LOGS_)?CREDENTIAL_PROVIDER
        # This only selects which of OpenTelemetry's two handlers exports `logging` records.
        | PYTHON_LOGGING_AUTO_INSTRUMENTATION_ENABLED
        # The SDK declares these, but they have no effect there either.
        | LOG_LEVEL | (BSP|BLRP)_EXPORT_TIMEOUT
        # These only apply to another exporter, whose selection is reported separately.
        | EXPORTER_(?!OTLP_)\w+
    )"""


def find_unsupported_variables(variables: Mapping[str, str]) -> tuple[str, ...]:
    """Return the names of the unsupported variables that are set to anything but `false`."""
    # The constants for experimental variables start with an underscore.
    declared = vars(environment_variables)
    return tuple(
        name
        for name in sorted(variables)
        if name.startswith("OTEL_")
        and (name in declared or f"_{name}" in declared)
        and variables.get(name, "").strip().lower() not in {"", "false"}
        and not re.fullmatch(_HANDLED_PATTERN, name)
    )


@cache  # log once per process, however often `configure` is called
def warn_unsupported_variable(name: str) -> None:
    """Log that a variable is ignored. Its value is omitted, because it may be secret."""
    _log.warning(
        "%s is ignored, because configure() does not support it. To apply it, set up "
        "OpenTelemetry's SDK and call otel.instrument() instead",
        name,
    )
