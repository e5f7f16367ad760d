# SPDX-License-Identifier: Apache-2.0
"""The source of standalone modules. `tests/otel/test_standalone.py` tests their behavior."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest

from heliograph._tools.drafts import starter
from heliograph._tools.generators import standalone
from heliograph._tools.generators.standalone_plan import build_plan
from heliograph.catalog._loading.loader import load_document as load_one
from heliograph.catalog._loading.loader import load_module_data, load_text
from tests.support.processes import REPOSITORY, run_process

EVERYTHING = (REPOSITORY / "tests/data/everything.yaml").read_text("utf-8")

USE = """
from typing import Literal

from everything import EVERYTHING, HIDDEN, OLDER, QUIET, REST, WORK, WORKED

import heliograph

heliograph.attach_many("h", [EVERYTHING, WORK, REST], print)
heliograph.span(WORK)
heliograph.attach("h", WORK, print)  # WRONG: a span has three events


def right(host: str) -> None:
    with WORK(host=host, flag=True, level=1) as work:
        work.measurements["number"] = 2.5
        work.measurements["number"] += 1
        work.metadata["colour"] = "red"
    with WORK(host=host, flag=True, level=None) as work:
        work.measurements = {"ratio": None}
    with REST():
        pass
    with WORK({"host": host}, flag=True).expect(KeyError).at(0) as work:
        work.fill({"number": 1}, {"colour": "red"})
        hash(work.context)
    if QUIET.handlers:
        QUIET.execute({})
    QUIET()
    HIDDEN(bytes=1, raw=b"", flag=None)
    heliograph.execute(HIDDEN)


async def right_with_async() -> None:
    async with REST() as span:
        span.metadata["text"] = "idle"


@REST
def rest(hours: int) -> int:
    return hours


hours: Literal["no number"] = rest(8)  # WRONG: it returns an int


def wrong(host: str) -> None:
    with WORK(host=host):  # WRONG: flag is missing
        pass
    with WORK(host=None, flag=True):  # WRONG: the host is required
        pass
    with WORK(host=host, flag=True) as work:
        work.measurements["numbr"] = 1  # WRONG: no such measurement
        work.measurements["number"] = None  # WRONG: the number is required
        work.metadata["colour"] = "pink"  # WRONG: no such colour
        work.fill({"number": "1"})  # WRONG: text for a number
    EVERYTHING.execute({"number": "1"})  # WRONG: text for a number
    QUIET(count=1)  # WRONG: no such field
    HIDDEN(bytes=1)  # WRONG: raw is missing
    HIDDEN(bytes="1", raw=b"")  # WRONG: text for a number
    OLDER.execute({"number": "1"})  # WRONG: likewise, by its old name
    with WORKED(host=host):  # WRONG: flag is missing
        pass


@WORK  # WRONG: needs a host
def work() -> None: ...
"""


def run(project: Path, *command: str | Path) -> str:
    completed = run_process(sys.executable, *command, cwd=project)
    return f"{completed.stdout}{completed.stderr}exit {completed.returncode}"


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A third-party project that contains a generated module."""
    directory = tmp_path_factory.mktemp("project")
    text = standalone.render(load_text(EVERYTHING), licence="MIT")
    (directory / "everything.py").write_text(text, "utf-8")
    (directory / "use.py").write_text(USE.lstrip(), "utf-8")
    settings = '{"typeCheckingMode": "strict", "pythonVersion": "3.10"}'
    (directory / "pyrightconfig.json").write_text(settings)
    return directory


def test_module_has_only_the_library_license(project: Path) -> None:
    text = (project / "everything.py").read_text("utf-8")

    assert text.startswith('# SPDX-License-Identifier: MIT\nr"""Everything: ')
    assert text.count("SPDX") == 1
    assert "Apache" not in text


@pytest.mark.medium
@pytest.mark.parametrize("length", ["79", "88", "120"])
def test_module_passes_ruff_at_any_line_length(project: Path, length: str) -> None:
    options = ("--isolated", "--no-cache", "--config", f"line-length={length}")

    assert run(project, "-m", "ruff", "format", "--check", *options, "everything.py").endswith(
        "exit 0"
    )
    assert run(project, "-m", "ruff", "check", *options, "everything.py").endswith("exit 0")


def test_blank_line_follows_the_module_docstring(project: Path) -> None:
    """Black requires a blank line below the docstring, even if formatting is off."""
    assert '"""\n\n# fmt: off\n' in (project / "everything.py").read_text("utf-8")


def test_module_lines_fit_in_88_columns() -> None:
    text = standalone.render(load_text(starter.render("shop")))

    assert [line for line in text.splitlines() if len(line) > 88] == []


@pytest.mark.medium
def test_module_imports_only_the_standard_library(project: Path) -> None:
    code = (
        "import sys; sys.path.insert(0, ''); import everything; "
        "print(sorted({name.partition('.')[0] for name in sys.modules} - sys.stdlib_module_names))"
    )

    assert run(project, "-I", "-S", "-c", code) == "['__main__', 'everything']\nexit 0"


@pytest.mark.slow
@pytest.mark.parametrize("checker", ["mypy", "pyright"])
def test_type_checkers_report_only_invalid_uses(project: Path, checker: str) -> None:
    command = ["mypy", "--strict", "--python-version", "3.10", "--cache-dir", "cache"]
    files = ["everything.py", "use.py"]
    if checker == "pyright":
        command = ["pyright", "--pythonpath", sys.executable]

    output = run(project, "-m", *command, *files)

    wrong = {number for number, line in enumerate(USE.lstrip().splitlines(), 1) if "WRONG" in line}
    lines = [line for line in output.splitlines() if " error: " in line or " - error: " in line]
    assert {int(line.split("use.py:")[1].split(":")[0]) for line in lines} == wrong, output


JOBS = """
catalog: jobs
version: 1.0.0
brief: Jobs
fields:
  depth: {type: int, brief: Jobs that wait}
  tenant: {type: string, brief: Tenant, context: local}
spans:
  jobs.run: {brief: A job runs, start: {measurements: [depth]}}
"""


@pytest.mark.parametrize(
    ("metric", "message"),
    [
        ("sum, event: jobs.run.start, measurement: depth", "'depth' of 'jobs.run.start'.*`stop`"),
        ("counter, event: modboss.read.stop", "'modboss.read.stop' of another catalog"),
        ("counter, event: jobs.run.exception, drop: {kind: cancelled}", "'kind' of .*error.type"),
        ("counter, event: jobs.run.stop, tags: [tenant]", "'tenant' of .*pass it in the call"),
    ],
)
def test_render_rejects_a_metric_without_values(metric: str, message: str) -> None:
    document = load_text(f"{JOBS}metrics:\n  jobs.all: {{brief: All, instrument: {metric}}}")

    with pytest.raises(ValueError, match=f"metric 'jobs.all' needs {message}"):
        standalone.render(document)


@pytest.mark.security
@pytest.mark.medium
def test_module_omits_fields_sensitive_in_a_shared_catalog(tmp_path: Path) -> None:
    field = "type: string, brief: Name, attribute: buyer.name"
    (tmp_path / "common.yaml").write_text(
        "{catalog: common, version: 1.0.0, brief: Shared,"
        f" fields: {{customer: {{{field}, sensitivity: sensitive}}}}}}"
    )
    source = (
        "{catalog: shop, version: 1.0.0, brief: Shop,"
        f" fields: {{from: common.yaml, buyer: {{{field}}}}},"
        " events: {shop.sold: {brief: Sold, metadata: [buyer]}}}"
    )
    (tmp_path / "shop.yaml").write_text(source)

    module = {}
    exec(standalone.render(load_one(str(tmp_path / "shop.yaml"))), module)

    assert module["_PLAN"].attributes == {}
    assert load_module_data(module["_CATALOG"]).fields["buyer"].sensitive


@pytest.mark.medium
def test_renamed_events_keep_their_old_names() -> None:
    module = {}
    exec(standalone.render(load_text(EVERYTHING)), module)

    assert module["OLDER"] is module["EVERYTHING"]
    assert module["WORKED"] is module["WORK"]


def test_catalog_without_events_generates_a_module() -> None:
    text = standalone.render(load_text("{catalog: shop, version: 1.0.0, brief: None yet}"))

    module = {}
    exec(text, module)

    assert module["_CATALOG"]["catalog"] == "shop"


@pytest.mark.medium
def test_event_constants_do_not_collide_with_the_url_redaction() -> None:
    catalog = (
        "{catalog: shop, version: 1.0.0, brief: A shop, events: {shop.redacted: {brief: A, "
        "metadata: [url]}}, fields: {url: {type: string, brief: A URL, attribute: url.full}}}"
    )
    module = {}
    exec(standalone.render(load_text(catalog)), module)

    assert module["REDACTED"].name == "shop.redacted"
    for plan in module["_PLAN"], build_plan(load_text(catalog)):
        redact = plan.load_url_rules().redact_attributes
        assert redact({"url.full": "/?token=x"}) == {"url.full": "/?token=***"}


def test_module_uses_no_threads_frames_or_provider_variables(project: Path) -> None:
    text = (project / "everything.py").read_text("utf-8")

    assert re.findall(r"_thread|threading|_getframe|_internal|_[A-Z]+_PROVIDER", text) == []


@pytest.mark.medium
def test_modules_have_no_undefined_or_unused_names(tmp_path: Path) -> None:
    fields = (
        "{url: {type: string, brief: A, attribute: url.full}, result: {type: result, brief: A}}"
    )
    for section in ("events", "spans"):
        for field in ("", "url", "result"):
            entry = f"{section}: {{a.b: {{brief: A, metadata: [{field}]}}}}"
            catalog = f"{{catalog: a, version: 1.0.0, brief: A, fields: {fields}, {entry}}}"
            text = standalone.render(load_text(catalog))
            (tmp_path / f"{section}_{field}.py").write_text(text, "utf-8")

    options = ("--isolated", "--no-cache", "--ignore-noqa", "--select", "F")
    output = run(tmp_path, "-m", "ruff", "check", *options)
    assert output.endswith("exit 0"), output
