# SPDX-License-Identifier: Apache-2.0
"""`format_traceback` is compared with `traceback.format_exception`, on a cold and a warm cache."""

import asyncio
import gc
import json
import linecache
import os
import random
import sys
import traceback
import weakref
from types import ModuleType, TracebackType

import pytest

from heliograph._util import tracebacks
from heliograph._util.tracebacks import format_stack, format_traceback


@pytest.fixture(autouse=True)
def empty_cache(monkeypatch):
    monkeypatch.setattr(tracebacks, "_frames", {})


def assert_same_text(exception):
    cold = format_traceback(exception)
    warm = format_traceback(exception)
    assert cold == warm == "".join(traceback.format_exception(exception))
    return warm


def catch(function, *args):
    try:
        function(*args)
    except BaseException as exception:  # noqa: BLE001 - the cases include `SystemExit`
        return exception
    pytest.fail("nothing was raised")


def define(source, filename):
    """Return the function `fail` that some source code defines."""
    namespace = {}
    exec(compile(source, str(filename), "exec"), namespace)
    return namespace.pop("fail")


def throw(exception):
    raise exception


def recurse(depth):
    return recurse(depth - 1) if depth else 1 / 0


def fail_with_cause():
    try:
        json.loads("{")
    except ValueError as error:
        raise KeyError("order") from error


def fail_while_handling():
    try:
        recurse(2)
    except ZeroDivisionError:
        return {}["é漢字"]["order"]


def fail_without_context():
    try:
        recurse(2)
    except ZeroDivisionError:
        raise ValueError("two\nlines") from None


def fail_across_lines():
    return max(
        1,
        2,
        3,
        None,
    )


async def fail_in_tasks():
    async def work():
        recurse(1)

    async with asyncio.TaskGroup() as group:
        group.create_task(work())
        group.create_task(work())


class UnprintableError(Exception):
    def __str__(self):
        raise RuntimeError


class FalsyError(Exception):
    def __bool__(self):
        return False


CASES = {
    "one frame": lambda: 1 / 0,
    "recursion": lambda: recurse(50),
    "cause": fail_with_cause,
    "context": fail_while_handling,
    "suppressed context": fail_without_context,
    "several lines": fail_across_lines,
    "task group": lambda: asyncio.run(fail_in_tasks()),
    "wide group": lambda: throw(ExceptionGroup("many", [catch(fail_with_cause)] * 20)),
    "broken __str__": lambda: throw(UnprintableError()),
    "falsy exception": lambda: throw(FalsyError()),
    "suggestion": lambda: os.pth,
    "syntax error": lambda: compile("total = (1 +", "<order>", "exec"),
    "no source": define("def fail(): 1 / 0", "<string>"),
    "frozen module": lambda: os.path.abspath(3),  # noqa: PTH100 - `posixpath` is frozen
    "exit": lambda: sys.exit(3),
}


@pytest.mark.parametrize("case", CASES)
def test_text_equals_the_standard_librarys(case):
    assert_same_text(catch(CASES[case]))


@pytest.mark.parametrize("case", CASES)
def test_stack_has_the_standard_librarys_text(case):
    entry = catch(CASES[case]).__traceback__
    for stack in (
        traceback.StackSummary.extract(traceback.walk_tb(entry), lookup_lines=False),
        traceback.StackSummary.extract(traceback.walk_tb(entry), limit=1, capture_locals=True),
        traceback.extract_tb(entry),  # with columns
    ):
        assert format_stack(stack) == format_stack(stack) == "".join(stack.format())


def test_subclass_of_stack_summary_keeps_its_format():
    class Names(traceback.StackSummary):
        def format_frame_summary(self, frame_summary, **_options):
            return f"{frame_summary.name}\n"

    assert format_stack(Names([traceback.FrameSummary("shop.py", 1, "pay", line="x")])) == "pay\n"


def test_exception_that_was_never_raised_has_no_frames():
    assert assert_same_text(ValueError("declined")) == "ValueError: declined\n"


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(5))
def test_random_graph_of_causes_and_groups_has_the_same_text(seed):
    rng = random.Random(seed)
    functions = [lambda: recurse(rng.randrange(6)), fail_across_lines, fail_without_context]
    exceptions = [catch(rng.choice(functions)) for _ in range(6)]
    for _ in range(3):
        exceptions.append(catch(throw, ExceptionGroup("group", rng.sample(exceptions, 2))))
    for exception in exceptions:
        exception.__cause__ = rng.choice([None, rng.choice(exceptions)])
        exception.__context__ = rng.choice([None, *exceptions])
        exception.__suppress_context__ = rng.random() < 0.3
        if rng.random() < 0.3:
            exception.add_note("a note\nwith two lines")
    for exception in exceptions:
        assert_same_text(exception)


def test_two_operations_on_one_line_get_their_own_carets():
    def divide(first, second):
        return 1 / first + 2 / second

    assert assert_same_text(catch(divide, 0, 1)) != assert_same_text(catch(divide, 1, 0))


@pytest.mark.parametrize("limit", [None, -1, 0, 2])
def test_traceback_limit_is_respected(monkeypatch, limit):
    exception = catch(recurse, 3)
    format_traceback(exception)
    monkeypatch.setattr(sys, "tracebacklimit", limit, raising=False)
    assert_same_text(exception)


def test_constructed_tracebacks_keep_their_line_numbers():
    frame = catch(recurse, 0).__traceback__.tb_frame
    for offset, line in (-1, 5), (-1, 9), (-1, 0), (0, 3), (frame.f_lasti, 7):
        assert_same_text(ValueError().with_traceback(TracebackType(None, frame, offset, line)))


def test_frame_is_only_formatted_once(monkeypatch):
    format_traceback(catch(fail_with_cause))
    formatted = []
    monkeypatch.setattr(traceback.StackSummary, "format_frame_summary", formatted.append)
    assert "in fail_with_cause" in format_traceback(catch(fail_with_cause))
    assert formatted == []


def test_text_follows_a_file_that_is_edited_deleted_and_restored(tmp_path):
    file = tmp_path / "orders.py"
    source = "def fail():\n    return (1 /\n        0)\n"
    file.write_text(source, "utf-8")
    exception = catch(define(source, file))
    original = assert_same_text(exception)

    file.write_text(source.replace("0)", "0)  # edited"), "utf-8")
    assert "# edited" in assert_same_text(exception)
    file.unlink()
    assert "return (1" not in assert_same_text(exception)
    file.write_text(source, "utf-8")
    assert assert_same_text(exception) == original


def test_equal_code_in_two_files_is_kept_apart(tmp_path):
    for name in "first.py", "second.py":
        assert name in assert_same_text(catch(define("def fail(): 1 / 0", tmp_path / name)))


def test_source_that_only_a_loader_has_is_shown(tmp_path):
    class Loader:
        source = "def fail(): return 1 / 0\n"

        def get_source(self, _name):
            return self.source

    module = ModuleType("__main__")
    module.__loader__ = Loader()
    exec(compile(Loader.source, str(tmp_path / "packed.py"), "exec"), vars(module))
    assert "return 1 / 0" in assert_same_text(catch(module.fail))

    Loader.source = "def fail(): return 2 / 0\n"
    linecache.clearcache()
    assert "return 2 / 0" in assert_same_text(catch(module.fail))


def test_code_at_a_reused_address_is_formatted_again():
    for number in range(30):
        assert f"<cell {number}>" in format_traceback(
            catch(define("def fail(): 1 / 0", f"<cell {number}>"))
        )
        gc.collect(0)


def test_cache_keeps_neither_code_nor_local_variables_alive():
    class Order:
        pass

    fail = define("def fail(order): 1 / 0", "<order>")
    order = Order()
    references = [weakref.ref(order), weakref.ref(fail.__code__)]
    try:
        fail(order)
    except ZeroDivisionError as error:
        format_traceback(error)
    del fail, order
    assert [reference() for reference in references] == [None, None]


def test_cache_is_bounded(monkeypatch):
    monkeypatch.setattr(tracebacks, "_MAX_CACHED_FRAMES", 2)
    assert_same_text(catch(fail_with_cause))
    assert len(tracebacks._frames) <= 2
