# SPDX-License-Identifier: Apache-2.0
"""Where a bridge sends its data: the application's providers, or the built-in pipeline."""
