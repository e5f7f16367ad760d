# SPDX-License-Identifier: Apache-2.0
"""Setup for the tests of `heliograph.modboss`."""

from __future__ import annotations

from heliograph.modboss.virtual import VirtualDevice
from tests.support.timeouts import WAIT_TIMEOUT_S

# On a busy machine a request may take longer than the default timeout of ten seconds.
for wait in (VirtualDevice.wait_for_requests, VirtualDevice.await_requests):
    (wait.__kwdefaults__ or {})["timeout"] = WAIT_TIMEOUT_S
