# SPDX-License-Identifier: Apache-2.0
"""Static checks: lint a catalog, diff two versions, and compare a catalog with Python source."""
