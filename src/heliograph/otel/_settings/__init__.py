# SPDX-License-Identifier: Apache-2.0
"""Validates arguments and environment variables, and resolves them into the export settings."""
