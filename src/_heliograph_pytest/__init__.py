# SPDX-License-Identifier: Apache-2.0
"""heliograph's pytest plugins, which every pytest run loads if heliograph is installed.

They are outside the `heliograph` package, so that a run that doesn't use them doesn't import it.
pytest imports a plugin's distribution through its assertion rewriter, which is slow.
"""
