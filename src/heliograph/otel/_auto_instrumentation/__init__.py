# SPDX-License-Identifier: Apache-2.0
"""Auto-instrumentation (`configure(auto_instrument=True)`): export other libraries' telemetry."""
