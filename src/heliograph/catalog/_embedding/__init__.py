# SPDX-License-Identifier: Apache-2.0
"""Catalogs as plain data, for generated modules and pickled handles."""
