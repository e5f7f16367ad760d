# SPDX-License-Identifier: Apache-2.0
"""Implementation of the core: event dispatch, handlers, spans and bound context."""
