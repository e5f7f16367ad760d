# SPDX-License-Identifier: Apache-2.0
"""Validation of received telemetry against catalogs, for `heliograph collect --catalog`."""
