# SPDX-License-Identifier: Apache-2.0
"""Fork safety: keep a child process from inheriting held locks and open connections."""
