# SPDX-License-Identifier: Apache-2.0
"""Reports of lost data outlast `disable_existing_loggers`, but not a deliberate silencing."""

import logging

import pytest

from heliograph._util.loss_logger import LossLogger


@pytest.fixture(params=[False, True], ids=["enabled", "disabled"])
def logger(request, monkeypatch):
    # structlog replaces the whole process's default class with one that ignores `stacklevel`.
    monkeypatch.setattr(logging.Logger.manager, "loggerClass", logging.Logger)
    logger = logging.getLogger(f"losses.{request.node.name}")
    logger.disabled = request.param
    return logger


def test_report_is_logged_once_with_its_logger_and_call_site(logger, caplog):
    LossLogger(logger.name).warning("dropped %d spans", 3)

    [record] = caplog.records
    assert record.getMessage() == "dropped 3 spans"
    assert record.name == logger.name
    assert record.pathname == __file__


def test_report_does_not_enable_other_messages(logger, caplog):
    was_disabled = logger.disabled
    LossLogger(logger.name).warning("dropped")
    logger.warning("other")

    assert ("other" not in caplog.messages) == was_disabled


def test_level_silences_reports(logger, caplog):
    logger.setLevel(logging.ERROR)
    LossLogger(logger.name).warning("dropped")

    assert caplog.messages == []


def test_filter_silences_reports(logger, caplog):
    logger.addFilter(lambda record: False)
    LossLogger(logger.name).warning("dropped")

    assert caplog.messages == []


def test_logging_disable_silences_reports(logger, caplog):
    logging.disable(logging.WARNING)
    try:
        LossLogger(logger.name).warning("dropped")
    finally:
        logging.disable(logging.NOTSET)

    assert caplog.messages == []
