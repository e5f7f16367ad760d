# SPDX-License-Identifier: Apache-2.0
"""A small shop that emits events."""
