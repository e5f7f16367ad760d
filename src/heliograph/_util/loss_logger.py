# SPDX-License-Identifier: Apache-2.0
"""A logger for reports of lost data, which `disable_existing_loggers` doesn't silence.

By default, `dictConfig` and `fileConfig` disable every logger that already exists, including those
of libraries that the application never meant to silence.
"""

from __future__ import annotations

import logging
from typing import Any, override


class LossLogger(logging.LoggerAdapter[logging.Logger]):
    """Logs to the named logger or, while that is disabled, to the root logger's handlers.

    The named logger stays disabled for all other messages. Its level and filters still apply, and
    so does `logging.disable`.
    """

    def __init__(self, name: str) -> None:
        super().__init__(logging.getLogger(name))

    @override
    def log(
        self, level: int, msg: object, *args: object, stacklevel: int = 1, **kwargs: Any
    ) -> None:
        logger = self.logger
        if logger.disabled:
            logger = logging.Logger(logger.name, logger.getEffectiveLevel())  # noqa: LOG001 - a stand-in
            logger.filters = self.logger.filters
            logger.parent = logging.root
        logger.log(level, msg, *args, stacklevel=stacklevel + 1, **kwargs)
