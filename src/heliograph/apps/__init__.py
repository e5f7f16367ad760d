# SPDX-License-Identifier: Apache-2.0
"""Applications that the `heliograph` command starts."""

from heliograph._util import module_aliases

module_aliases.register(__name__)
