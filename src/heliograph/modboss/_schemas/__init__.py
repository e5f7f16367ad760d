# SPDX-License-Identifier: Apache-2.0
"""Register maps (schemas): a device's names, addresses and types, defined in classes or files."""
