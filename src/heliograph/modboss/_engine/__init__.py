# SPDX-License-Identifier: Apache-2.0
"""The sans-I/O engine behind reads and writes: validation, batch planning, retries, decoding."""
