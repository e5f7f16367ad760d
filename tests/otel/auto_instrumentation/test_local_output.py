# SPDX-License-Identifier: Apache-2.0
"""An application's own log output is the same with and without `configure`."""

from __future__ import annotations

import json

import pytest

from heliograph.otel._auto_instrumentation.log_fields import CORRELATION_FIELDS
from tests.support.exporting import run_script

pytestmark = pytest.mark.thorough

PRELUDE = """
import inspect, json, logging, sys
from logging.handlers import MemoryHandler, QueueHandler, QueueListener
from queue import Queue
import heliograph

if sys.argv[1] != "unconfigured":
    from heliograph import otel

    options = {"exit_timeout": 60, "disabled_hooks": ["instrumentations"]}
    otel.configure(auto_instrument=sys.argv[1] == "auto_instrument", **options)

console = logging.StreamHandler(sys.stdout)

def charge(log):
    log.debug("below the level")
    log.info("charging")
    log.warning("slow", stack_info=True)
    log.warning("on behalf of the caller", stacklevel=2)
    try:
        raise KeyError("card")
    except KeyError:
        log.exception("declined")
"""

LOGGING = """
console.setFormatter(logging.Formatter("%(name)s %(filename)s:%(lineno)d %(funcName)s %(message)s"))
listener = QueueListener(Queue(), console)
handlers = [console, MemoryHandler(2, target=console), QueueHandler(listener.queue)]
logging.basicConfig(handlers=handlers, level="INFO")
charge(logging.getLogger("shop"))
listener.start()
listener.stop()
"""

# The handler is the one in loguru's documentation.
LOGURU = """
from loguru import logger

class InterceptHandler(logging.Handler):
    def emit(self, record):
        frame, depth = inspect.currentframe(), 0
        while frame and (depth == 0 or frame.f_code.co_filename == logging.__file__):
            frame = frame.f_back
            depth += 1
        logger.opt(depth=depth, exception=record.exc_info).log(record.levelno, record.getMessage())

logger.remove()
layout = "{name} {file}:{line} {function} {message}"
logger.add(sys.stdout, format=layout, filter="__main__", diagnose=False)
logging.basicConfig(handlers=[InterceptHandler()], level="INFO")
charge(logging.getLogger("shop"))
charge(logger)
"""

# In a formatter, `CallsiteParameterAdder` searches the stack from inside the handler.
STRUCTLOG = """
import structlog
from structlog.processors import CallsiteParameter, CallsiteParameterAdder, KeyValueRenderer
from structlog.stdlib import ProcessorFormatter

parameters = [CallsiteParameter.MODULE, CallsiteParameter.LINENO, CallsiteParameter.FUNC_NAME]
processors = [
    CallsiteParameterAdder(parameters),
    ProcessorFormatter.remove_processors_meta,
    structlog.processors.format_exc_info,
    KeyValueRenderer(sort_keys=True),
]
console.setFormatter(ProcessorFormatter(processors=processors))
memory = MemoryHandler(100, logging.CRITICAL, console)
logging.basicConfig(handlers=[console, memory], level="INFO")
charge(logging.getLogger("shop"))
charge(structlog.wrap_logger(logging.getLogger("shop"), [ProcessorFormatter.wrap_for_formatter]))
memory.flush()
"""


@pytest.mark.parametrize(
    "setup", [LOGGING, LOGURU, STRUCTLOG], ids=["logging", "loguru", "structlog"]
)
def test_configure_does_not_change_the_output(collector, tmp_path, setup):
    script = tmp_path / "shop.py"
    script.write_text(PRELUDE + setup, "utf-8")

    expected = run_script(script, "unconfigured")
    configured = run_script(script, "configured", export_to=collector)
    instrumented = run_script(script, "auto_instrument", export_to=collector)

    assert expected.stdout.count("charging") >= 2
    assert configured.stdout == instrumented.stdout == expected.stdout
    assert configured.stderr == instrumented.stderr == expected.stderr
    assert "charging" in [log.body for log in collector.logs]


def test_records_only_gain_the_correlation_fields_and_the_masked_bound_fields(collector):
    script = """
class Json(logging.Formatter):
    def format(self, record):
        varying = "created", "msecs", "relativeCreated", "process", "thread"
        return json.dumps({key: vars(record)[key] for key in vars(record).keys() - varying})

heliograph.declare_policy({"sensitive_context": ["email", "card"]})
console.setFormatter(Json())
logging.root.handlers = [QueueHandler(Queue()), console]
with heliograph.bind(tenant="acme", email="ann@shop.example"):
    logging.warning("paid", extra={"card": "4111"})
"""
    expected = json.loads(run_script(PRELUDE + script, "unconfigured").stdout)
    fields = json.loads(run_script(PRELUDE + script, "auto_instrument", export_to=collector).stdout)

    for name in CORRELATION_FIELDS:
        del fields[name]
    assert fields == expected | {"tenant": "acme", "email": "***"}


def test_module_that_a_loguru_sink_excludes_is_not_exported(collector, tmp_path):
    (tmp_path / "payments.py").write_text("def pay(log):\n    log.info('card 4111')\n", "utf-8")
    script = """
import payments
from opentelemetry.instrumentation.logging.handler import LoggingHandler

logging.root.handlers = [InterceptHandler()]
logger.add(LoggingHandler(), format="{message}", filter={"payments": False})
payments.pay(logging.getLogger("shop"))
logging.info("started")
"""
    run_script(PRELUDE + LOGURU + script, "auto_instrument", export_to=collector, cwd=tmp_path)

    bodies = [log.body for log in collector.logs]
    assert bodies.count("started") == 1
    assert "card 4111" not in bodies
