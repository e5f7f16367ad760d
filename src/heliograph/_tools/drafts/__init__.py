# SPDX-License-Identifier: Apache-2.0
"""New catalogs: a starter template, or a draft inferred from emitted events."""
