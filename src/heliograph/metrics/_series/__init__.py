# SPDX-License-Identifier: Apache-2.0
"""In-memory storage of metric series, and the generated code that updates it."""
