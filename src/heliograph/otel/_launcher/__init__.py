# SPDX-License-Identifier: Apache-2.0
"""Zero-code setup with `opentelemetry-instrument` (the launcher)."""
