# SPDX-License-Identifier: Apache-2.0
"""Generated typed modules: their handles and types, and that linters accept them."""

from __future__ import annotations

import sys
import typing
from dataclasses import replace
from pathlib import Path
from types import ModuleType

import pytest

from heliograph import Error, Event, Ok, Span
from heliograph._tools.generators import python, standalone
from heliograph.catalog._loading.loader import load_document, load_text
from heliograph.catalog._model import Document
from tests.support.processes import REPOSITORY, run_process, run_python


def constant_names(document: Document) -> dict[str, str]:
    """Return the constant name of each point event and span."""
    return {
        name: identifiers.constant
        for name, identifiers in python.names_of(document).items()
        if name in document.spans or document.events[name].kind == "point"
    }


def import_generated(document: Document) -> ModuleType:
    module = ModuleType(f"{document.name}_events")
    # Don't inherit this file's postponed annotations, so that the module's are evaluated.
    code = compile(python.render(document), module.__name__, "exec", dont_inherit=True)
    exec(code, module.__dict__)
    return module


@pytest.fixture(scope="module")
def sources(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the module of a catalog that uses every feature."""
    directory = tmp_path_factory.mktemp("sources")
    document = load_document(REPOSITORY / "tests" / "data" / "everything.yaml")
    (directory / "everything.py").write_text(python.render(document, licence="Apache-2.0"))
    return directory


@pytest.mark.medium
@pytest.mark.parametrize("rules", [("--config", REPOSITORY / "pyproject.toml"), ("--isolated",)])
def test_module_passes_ruff(sources: Path, rules: tuple[str, ...]) -> None:
    run_python("-m", "ruff", "format", "--check", *rules, sources, cwd=REPOSITORY)
    run_python("-m", "ruff", "check", "--no-cache", *rules, sources, cwd=REPOSITORY)


USE = '''
"""Uses of a generated module, both valid and invalid."""

from typing import Literal, assert_type

import heliograph
from everything import EVERYTHING, HIDDEN, QUIET, REST, WORK, FailedMetadata, QuietMetadata


def right(host: str) -> None:
    with WORK(host=host, flag=True, level=1) as work:
        work.measurements["number"] = 2.5
        assert_type(work.metadata["colour"], Literal["red", "light blue", "LIGHT-BLUE", "1st"])
        work.metadata["colour"] = "red"
    with WORK({"host": host, "flag": False}):
        pass
    with REST():
        pass
    if WORK.stop.handlers:
        QUIET.execute({}, {})
    QUIET()
    HIDDEN(bytes=1, raw=b"")
    HIDDEN(bytes=1, raw=b"", flag=None)
    heliograph.execute(HIDDEN)
    heliograph.attach("h", HIDDEN, print)
    assert {HIDDEN: 1}[HIDDEN] and host == HIDDEN


@WORK(host="a", flag=True)
def right_with_none_or_exception(text: str | None, failed: FailedMetadata) -> None:
    with WORK(host="a", flag=True, text=text, level=None) as work:
        work.metadata["text"] = text
        work.measurements["ratio"] = 0
        work.measurements["ratio"] += 1
    HIDDEN.execute({"bytes": 1}, {"raw": b"", "flag": None})
    failed["outcome"] = OSError()


@REST
def rest(hours: int) -> int:
    return hours


assert_type(rest(8), int)
assert_type(EVERYTHING.name, str)


def wrong(host: str) -> None:
    WORK(host=host)  # WRONG: flag is missing
    WORK(host=None, flag=True)  # WRONG: the host is required
    with WORK(host=host, flag=True) as work:
        work.measurements["numbr"] = 1  # WRONG: no such measurement
        work.metadata["colour"] = "pink"  # WRONG: no such colour
    with WORK(host=host, flag=True, level=7):  # WRONG: no such level
        pass
    QUIET.execute({"count": 1}, {})  # WRONG: no such measurement
    QUIET(count=1)  # WRONG: no such field
    HIDDEN(bytes=1)  # WRONG: raw is missing
    HIDDEN(bytes="1", raw=b"")  # WRONG: text for a number
    EVERYTHING.execute({"number": "1"}, {})  # WRONG: text for a number


@WORK  # WRONG: needs a host
def work() -> None: ...


wrong_metadata: QuietMetadata = {"x": 1}  # WRONG: has none
'''


@pytest.mark.slow
@pytest.mark.parametrize("checker", ["mypy", "pyright"])
def test_type_checkers_report_only_invalid_uses(
    sources: Path, checker: str, tmp_path: Path
) -> None:
    directory = tmp_path / "project"
    directory.mkdir()
    (directory / "everything.py").write_text((sources / "everything.py").read_text())
    (directory / "use.py").write_text(USE.lstrip())
    if checker == "mypy":
        command: list[str | Path] = ["mypy", "--strict", "--no-error-summary", "--cache-dir"]
        command += [tmp_path / "cache", "everything.py", "use.py"]
    else:
        settings = f'{{"typeCheckingMode": "standard", "extraPaths": ["{REPOSITORY / "src"}"]}}'
        (directory / "pyrightconfig.json").write_text(settings)
        command = ["pyright", "--pythonpath", sys.executable]

    completed = run_process(
        sys.executable, "-m", *command, cwd=directory, PYRIGHT_PYTHON_IGNORE_WARNINGS="1"
    )

    reports = [line for line in completed.stdout.splitlines() if "error" in line]
    reported = {
        int(line.split("use.py:")[1].split(":")[0]) for line in reports if "use.py:" in line
    }
    expected = {
        number for number, line in enumerate(USE.lstrip().splitlines(), 1) if "WRONG" in line
    }
    assert not [line for line in reports if "everything.py:" in line], completed.stdout
    assert reported == expected, completed.stdout


def test_module_matches_the_snapshot(shop_catalog: Document) -> None:
    assert (
        python.render(shop_catalog)
        == (REPOSITORY / "tests" / "data" / "shop_events.txt").read_text()
    )


def test_handles_are_plain_events_and_spans(shop_catalog: Document) -> None:
    module = import_generated(shop_catalog)

    assert type(module.ORDER_PLACED) is Event
    assert module.ORDER_PLACED is Event("shop.order.placed")
    assert type(module.CHECKOUT) is Span
    assert module.CHECKOUT.stop is Event("shop.checkout.stop")


def test_typed_dicts_mark_optional_fields(shop_catalog: Document) -> None:
    module = import_generated(shop_catalog)

    assert module.OrderPlacedMeasurements.__required_keys__ == {"count"}
    assert module.OrderPlacedMeasurements.__optional_keys__ == {"amount"}
    hints = typing.get_type_hints(module.OrderPlacedMeasurements)
    assert hints == {"count": int, "amount": float}


@pytest.mark.parametrize(
    ("catalog", "note", "result"),
    [
        ("shop", str | None, Ok[typing.Any] | Error[typing.Any] | BaseException),
        ("modboss", str, Ok[typing.Any] | Error[typing.Any]),
    ],
    ids=["application", "built-in"],
)
def test_metadata_accepts_none_and_exceptions_unless_built_in(
    catalog: str, note: object, result: object
) -> None:
    document = load_text(
        f"catalog: {catalog}\nversion: 1.0.0\nbrief: x\n"
        "fields: {note: {type: string, brief: x}, result: {type: result, brief: x}}\n"
        "events: {job.done: {brief: x, metadata: ['note?', result]}}\n"
    )

    hints = typing.get_type_hints(import_generated(document).JobDoneMetadata)

    assert hints == {"note": note, "result": result}


@pytest.mark.medium
def test_identical_fields_share_one_class(full_catalog: Document, shop_catalog: Document) -> None:
    module = import_generated(full_catalog)

    assert module.QuietMetadata is module.QuietMeasurements is module.Nothing
    assert module.RestStartMeasurements is module.WorkStartMeasurements
    start, stop = module.SelfishStartMetadata, module.SelfishExceptionMetadata
    assert stop.__required_keys__ == start.__required_keys__ | {"kind", "reason", "stacktrace"}
    assert python.render(shop_catalog).count("order_id: str\n    ") == 2  # a point event, a span


OVERLAPPING = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  a: {type: int, brief: A}
  b: {type: int, brief: B}
  c: {type: int, brief: C}
events:
  shop.opened: {brief: Opened, metadata: [a, b]}
  shop.closed: {brief: Closed, metadata: [a, b, "c?"]}
spans:
  shop.sale: {brief: A sale, metadata: [a, b], stop: {metadata: [c]}}
"""


@pytest.mark.parametrize(
    ("render", "related"),
    [
        (python.render, "class SaleStopMetadata(SaleStartMetadata"),
        (standalone.render, "class ClosedMetadata(ClosedMetadataAlways"),
    ],
    ids=["typed", "standalone"],
)
def test_class_only_inherits_within_its_event_or_span(render, related: str) -> None:
    source = render(load_text(OVERLAPPING))

    assert related in source
    assert "(OpenedMetadata" not in source


def test_every_event_except_aliases_has_a_handle(any_catalog: Document) -> None:
    module = import_generated(any_catalog)
    names = constant_names(any_catalog)

    points = {e.name for e in any_catalog.events.values() if e.kind == "point"}
    old = {e.name for e in any_catalog.events.values() if e.alias_of is not None}
    assert set(names) >= points - old
    assert not set(names) & old
    assert {
        name: (handle.name if isinstance(handle, Event) else handle.prefix)
        for name, constant in names.items()
        for handle in [getattr(module, constant)]
    } == {name: name for name in names}


@pytest.mark.parametrize(
    ("event", "constant"),
    [
        ("all.everything", "EVERYTHING"),
        ("all.a.b", "A__B"),
        ("all.a_b", "A_B"),
        ("all.type_checking", "TYPE_CHECKING_"),
        ("elsewhere.happened", "ELSEWHERE_HAPPENED"),
        ("all.work", "WORK"),
    ],
)
def test_constant_is_the_uppercase_name_without_the_catalog_prefix(
    full_catalog: Document, event: str, constant: str
) -> None:
    assert constant_names(full_catalog)[event] == constant


def test_names_of_omits_aliases(full_catalog: Document) -> None:
    assert not {"all.older", "all.worked"} & set(constant_names(full_catalog))


def test_colliding_identifiers_are_rejected() -> None:
    document = load_text(
        "{catalog: shop, version: 1.0.0, brief: x, events: {shop.a_b: {brief: x}, "
        "shop.a.b: {brief: x}, shop.a_dot_b: {brief: x}}}"
    )

    with pytest.raises(
        ValueError, match=r"'shop\.a\.b' and 'shop\.a_dot_b' would generate the same identifier"
    ):
        python.render(document)


def test_event_and_span_with_the_same_name_are_rejected() -> None:
    document = load_text(
        "{catalog: shop, version: 1.0.0, brief: x, "
        "events: {shop.sync: {brief: x}}, spans: {shop.sync: {brief: x}}}"
    )

    with pytest.raises(ValueError, match=r"event and the span 'shop\.sync'"):
        python.names_of(document)


def test_optional_license_is_the_first_line(shop_catalog: Document) -> None:
    assert python.render(shop_catalog, licence="MIT").startswith(
        "# SPDX-License-Identifier: MIT\n# Gen"
    )
    assert python.render(shop_catalog).startswith("# Generated by `heliograph catalog python`")


@pytest.mark.medium
def test_python_keywords_are_valid_keys(full_catalog: Document) -> None:
    module = import_generated(full_catalog)

    assert module.WordsMetadata.__required_keys__ == {"flag", "class", "self", "raw"}
    assert module.WordsMetadata.__optional_keys__ == {"one_of_very_many_words"}


def test_catalog_without_events_generates_no_handles() -> None:
    document = load_text("{catalog: bare, version: 1.0.0, brief: Bare}")

    assert vars(import_generated(document)).keys() >= {"__doc__"}
    assert constant_names(document) == {}


@pytest.mark.medium
def test_module_imports_only_typing_and_heliograph(shop_catalog: Document, tmp_path: Path) -> None:
    (tmp_path / "events.py").write_text(python.render(shop_catalog))
    script = (
        "from __future__ import annotations\n"
        "import sys, typing, heliograph\n"
        "class Any(typing.TypedDict): name: str\n"
        "before = set(sys.modules); import events; "
        "print(*sorted(set(sys.modules) - before))"
    )

    output = run_python("-c", script, cwd=tmp_path)

    assert output.split() == ["events"]


@pytest.mark.medium
def test_deprecated_field_has_a_notice(full_catalog: Document) -> None:
    source = python.render(full_catalog)

    assert '"""An old text. Deprecated. Use text. Shorter."""' in source
    assert "Deprecated. Gone." in source


@pytest.mark.medium
def test_docstrings_preserve_backslashes_and_quotes(full_catalog: Document) -> None:
    module = import_generated(full_catalog)

    assert module.__doc__ is not None
    assert "back\\slash" in module.__doc__
    assert '"quotes"' in module.__doc__
    odd = replace(full_catalog, brief='"All of it"')
    assert import_generated(odd).__doc__ == 'Events of the catalog `all`.\n\n"All of it".\n'


def test_renamed_event_keeps_its_old_constant_and_types() -> None:
    document = load_text(
        "catalog: shop\nversion: 1.0.0\nbrief: A shop\n"
        "events:\n"
        "  shop.placed: {brief: An order}\n"
        "  shop.made: {deprecated: {renamed_to: shop.placed}}\n"
        "  shop.ma_de: {deprecated: {renamed_to: shop.placed}}\n"
        "  shop.ma.de: {deprecated: {renamed_to: shop.placed}}\n"
        "spans:\n"
        "  shop.sale: {brief: A sale}\n"
        "  shop.trade: {deprecated: {renamed_to: shop.sale}}\n"
    )

    module = import_generated(document)

    assert module.MADE is module.PLACED
    assert module.MA_DE is module.PLACED
    assert module.MadeMetadata is module.PlacedMetadata
    assert module.TRADE is module.SALE
    assert module.TradeStopMeasurements is module.SaleStopMeasurements
