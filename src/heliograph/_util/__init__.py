# SPDX-License-Identifier: Apache-2.0
"""Private helpers that several packages share."""
