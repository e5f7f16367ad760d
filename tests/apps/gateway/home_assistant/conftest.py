# SPDX-License-Identifier: Apache-2.0
"""Only collects these tests where Home Assistant is installed: in the chroot of `make test-on`."""

import pytest

from tests.apps.gateway.home_assistant.client import HOME_ASSISTANT_PYTHON

collect_ignore_glob = [] if HOME_ASSISTANT_PYTHON else ["test_*.py"]


@pytest.fixture
def short_discovery_delay() -> None:
    """Override the gateway's fixture, because a real Home Assistant needs the full delay."""
