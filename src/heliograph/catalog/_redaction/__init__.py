# SPDX-License-Identifier: Apache-2.0
"""Redaction of the fields that a catalog declares sensitive."""
