# SPDX-License-Identifier: Apache-2.0
"""Auto-instrumentation (`configure(everything=True)`): export other libraries' telemetry."""
