# SPDX-License-Identifier: Apache-2.0
"""Only collects these tests where Home Assistant is installed: in the chroot of `make test-on`."""

from tests.home_assistant.client import HOME_ASSISTANT_PYTHON

collect_ignore_glob = [] if HOME_ASSISTANT_PYTHON else ["test_*.py"]
