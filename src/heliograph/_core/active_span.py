# SPDX-License-Identifier: Apache-2.0
"""Former location of `find_loaded`."""

from heliograph._util.libraries import find_loaded

named_in_modules = find_loaded
