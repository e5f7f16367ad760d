# SPDX-License-Identifier: Apache-2.0
"""Scaffolding for new catalogs: a starter template, or a draft inferred from emitted events."""
