# SPDX-License-Identifier: Apache-2.0
"""The former import path of `heliograph.catalog.redaction`."""

from heliograph.catalog.redaction import Secrets, is_secret, sensitive_attributes
from heliograph.catalog.redaction import redact_text as without_secrets

__all__ = ["Secrets", "is_secret", "sensitive_attributes", "without_secrets"]
