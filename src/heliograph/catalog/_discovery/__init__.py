# SPDX-License-Identifier: Apache-2.0
"""Discovery of catalogs in packages, projects and generated modules."""
