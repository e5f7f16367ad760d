# SPDX-License-Identifier: Apache-2.0
"""The mapping from a catalog's declarations to OpenTelemetry and Prometheus."""
