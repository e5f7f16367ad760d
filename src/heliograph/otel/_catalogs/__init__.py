# SPDX-License-Identifier: Apache-2.0
"""The catalogs that a bridge exports, and the reconciliation of their versions."""
