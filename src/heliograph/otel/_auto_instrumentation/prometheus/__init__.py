# SPDX-License-Identifier: Apache-2.0
"""The export of prometheus_client's metrics, which `prometheus_metrics` loads on demand."""
