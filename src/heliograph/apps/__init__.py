# SPDX-License-Identifier: Apache-2.0
"""Applications that the `heliograph` command starts."""
