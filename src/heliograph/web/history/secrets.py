# SPDX-License-Identifier: Apache-2.0
"""Re-exports of `heliograph.catalog.redaction`, which keep this import path working."""

from heliograph.catalog.redaction import Secrets, sensitive_attributes

__all__ = ["Secrets", "sensitive_attributes"]
