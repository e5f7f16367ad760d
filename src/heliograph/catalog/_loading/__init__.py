# SPDX-License-Identifier: Apache-2.0
"""Parsing and validation of catalog files."""
