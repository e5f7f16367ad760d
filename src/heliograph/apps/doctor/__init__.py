# SPDX-License-Identifier: Apache-2.0
"""Diagnostics for the installation and for a gateway's connectivity.

    for finding in examine("gateway.yaml"):
        print(finding.status, finding.text, finding.fix)

`heliograph doctor` prints these findings. The installation checks only need the standard library;
checking a gateway configuration requires the `gateway` extra.
"""

from __future__ import annotations

from heliograph.apps.doctor._examination import examine
from heliograph.apps.doctor._findings import Finding

__all__ = ["Finding", "examine"]
