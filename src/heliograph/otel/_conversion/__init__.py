# SPDX-License-Identifier: Apache-2.0
"""Conversion of events to spans, log records and metrics."""
