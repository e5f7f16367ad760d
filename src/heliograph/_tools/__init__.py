# SPDX-License-Identifier: Apache-2.0
"""Generators, checks, drafts and importers, which the commands and applications use."""
