# SPDX-License-Identifier: Apache-2.0
"""Makes gunicorn's workers report when they are ready."""


def post_worker_init(worker):
    """Log a line once the worker has installed its signal handlers and loaded the application."""
    worker.log.info("worker-is-ready")
