# SPDX-License-Identifier: Apache-2.0
"""Check instructions, memory and counts, which hardly depend on the machine's speed or load."""
