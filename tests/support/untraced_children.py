# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin that stops coverage.py from tracing forked children.

The tracer takes a lock on every call into the measured source. If another thread holds that lock
during a fork, the child deadlocks in the first of heliograph's fork hooks. Children don't report
their coverage anyway.

Fork hooks run in the order of their registration, so the Makefile loads this plugin with `-p`,
before any other plugin imports heliograph.
"""

import os
import sys
import threading


def stop_tracing() -> None:
    sys.settrace(None)
    threading.settrace(None)


os.register_at_fork(after_in_child=stop_tracing)
