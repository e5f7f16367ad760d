# SPDX-License-Identifier: Apache-2.0
"""Names and types for events that no catalog declares, shared by the export and by drafts."""
