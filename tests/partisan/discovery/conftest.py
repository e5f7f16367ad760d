# SPDX-License-Identifier: Apache-2.0
"""Registers the fixtures that the node and discovery tests share."""

from tests.partisan.node.fixtures import (
    catalog_observer,
    issue_certificate,
    run,
    run_on_sockets,
    unresolvable_invalid_names,
)

__all__ = [
    "catalog_observer",
    "issue_certificate",
    "run",
    "run_on_sockets",
    "unresolvable_invalid_names",
]
