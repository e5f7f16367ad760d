# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import re
import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest

from heliograph._tools.checks.lint import LEVELS
from heliograph._tools.checks.scan import SCAN_RULES, Scan, scan
from heliograph._tools.generators import standalone
from heliograph.catalog._loading.loader import load_text
from heliograph.catalog._model import Document

SHOP = """
catalog: shop
version: 1.0.0
brief: A shop
events:
  shop.order.placed: {brief: An order came in}
  shop.order.shipped: {brief: An order left}
  shop.order.made: {deprecated: {renamed_to: shop.order.placed}}
  shop.order.lost: {brief: Lost, deprecated: {note: Nothing is lost any more}}
spans:
  shop.payment: {brief: An order is paid}
"""
OTHER = "{catalog: other, version: 1.0.0, brief: Other, events: {other.thing: {brief: A thing}}}"

Project = Callable[..., Path]


@pytest.fixture
def project(tmp_path: Path) -> Project:
    """Return a function that writes modules, such as `shop__events` for shop/events.py."""

    def write(**files: str) -> Path:
        for name, text in files.items():
            path = tmp_path / f"{name.replace('__', '/', 1)}.py"
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(textwrap.dedent(text), encoding="utf-8")
        return tmp_path

    return write


def document() -> Document:
    return load_text(SHOP, "shop.yaml")


def run_scan(directory: Path) -> Scan:
    return scan([directory], [document()], complete=[])


def emitted_names(directory: Path) -> list[str]:
    """Return the names that a directory emits, with parentheses after those of spans."""
    return [
        f"{execution.name}({'' if execution.used else 'unused'})"
        if execution.kind == "span"
        else execution.name
        for execution in run_scan(directory).executions
        if execution.used or execution.kind == "span"
    ]


def rules(result: Scan) -> list[tuple[str, str]]:
    return [(finding.rule, finding.subject) for finding in result.findings]


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("import heliograph\nheliograph.execute('a.b', {})", ["a.b"]),
        ("import heliograph as h\nh.execute('a.b', {})", ["a.b"]),
        ("from heliograph import execute as emit\nemit('a.b', {})", ["a.b"]),
        ("from heliograph import execute\nexecute(event='a.b')", ["a.b"]),
        ("from heliograph import execute\nexecute(measurements={})", ["*"]),
        ("from heliograph import execute\nexecute()", ["*"]),
        ("from heliograph import Event\nEvent('a.b').execute({})", ["a.b"]),
        ("from heliograph import Event\nEvent[int, str]('a.b').execute({})", ["a.b"]),
        ("from heliograph import Event\nE = Event('a.b')\nE.execute({})", ["a.b"]),
        ("from heliograph import Event\nE: Event = Event('a.b')\nemit(E)", ["a.b"]),
        ("from heliograph import Event\nif (E := Event('a.b')).handlers: pass", ["a.b"]),
        ("from heliograph import Event\nE = Event('a.b')\nprint(E.name)", []),
        ("from heliograph import Event, execute\nE = Event('a.b')\nexecute(E.name)", ["a.b"]),
        ("from heliograph import Event, execute\nE = Event('a.b')\nexecute(E.x)", ["*", "a.b"]),
        ("from heliograph import span\nwith span('a.b') as s: pass", ["a.b()"]),
        ("import heliograph\n@heliograph.traced('a.b')\ndef f(): pass", ["a.b()"]),
        ("from heliograph import Span\nwith Span(prefix='a.b')(): pass", ["a.b()"]),
        ("from heliograph import Span\nS = Span('a.b')", ["a.b(unused)"]),
        ("from heliograph import Span\nS = cast('Handle', Span('a.b'))", ["a.b(unused)"]),
        (
            "import typing\nfrom heliograph import Span\nS = typing.cast(Any, Span('a.b'))\nS()",
            ["a.b(unused)", "a.b()"],
        ),
        (
            "from heliograph import Span\nS = Span('a.b')\n@S\nasync def f(): pass",
            ["a.b(unused)", "a.b()"],
        ),
        (
            "from heliograph import Span\nS = Span('a.b')\nS.start.execute({})",
            ["a.b(unused)", "a.b.start"],
        ),
        ("from heliograph import Span, execute\nexecute(Span('a.b').prefix)", ["a.b", "a.b()"]),
        ("from heliograph import attach\nattach('id', 'a.b', print)", []),
        ("from heliograph import span\nfrom x import fallback as span\nspan('a.b')", ["a.b()"]),
        ("from heliograph import Ok\nOk('a.b')", []),
        ("from another import execute\nexecute('a.b', {})", []),
        ("cursor.execute('select a.b')", []),
        ("from heliograph import *\nexecute('a.b')", ["a.b"]),
    ],
)
def test_core_api_calls_are_recognized(project: Project, source: str, expected: list[str]) -> None:
    assert emitted_names(project(main=source)) == expected


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("T = Telemetry()\nT.execute('a.b', {})", ["a.b"]),
        ("T = Telemetry()\nT.event('a.b').execute({})", ["a.b"]),
        ("T = Telemetry()\nT.spanning('a.b')({})", ["a.b()"]),
        ("T = Telemetry()\nT.span('a.b')", ["a.b()"]),
        ("T = Telemetry()\nT.attach('a.b')", []),
        ("def f(bus: Telemetry): bus.execute('a.b')", ["a.b"]),
        ("def f(bus: 'Telemetry | None' = None): bus.execute('a.b')", ["a.b"]),
        ("def f(bus: 'not a type'): bus.execute('a.b')", []),
        ("def f(bus: int): bus.execute('a.b')", []),
        ("bus: heliograph.Telemetry\nbus.execute('a.b')", ["a.b"]),
        ("class C:\n  def f(self): self._telemetry.execute('a.b')", ["a.b"]),
        ("def f(telemetry): telemetry.execute('a.b')", ["a.b"]),
        ("def f(): get().execute('a.b')", []),
        (
            """class C:
                def __init__(me): me.bus = Telemetry()
                def f(self): self.bus.execute('a.b')""",
            ["a.b"],
        ),
        ("class C:\n  def f(self): self.bus.execute('a.b')", []),
        (
            """class C:
                def __init__(self, name, bus: Telemetry | None = None):
                    self.sent = (default() if bus is None else bus).event('a.b')
                    self.got: Event = bus.event('a.c')
                    self.name += name
                def f(self): self.sent.execute({}); self.got.execute({})""",
            ["a.b", "a.c"],
        ),
        ("class C(Telemetry):\n  def f(self): self.execute('a.b'); self.x('a.b')", ["a.b"]),
        ("class MyTelemetry(x[0]):\n  def f(self): self.execute('a.b')", []),
        ("class C(Telemetry): pass\nC().execute('a.b')", ["a.b"]),
        ("class C(C):\n  def f(self): self.execute('a.b')", []),
        ("heliograph.default().execute('a.b')", ["a.b"]),
        ("def f(bus=None):\n  bus = bus or Telemetry()\n  bus.execute('a.b')", ["a.b"]),
        ("class C:\n  def f(self): self.execute('a.b')", []),
        ("class C:\n  def f(self, x): x.bus.execute('a.b')", []),
        ("(lambda self: self.bus.execute('a.b'))(1)", []),
        ("self.bus.execute('a.b')", []),
    ],
)
def test_dispatcher_methods_are_recognized(
    project: Project, source: str, expected: list[str]
) -> None:
    text = f"import heliograph\nfrom heliograph import Telemetry\n{source}"

    assert emitted_names(project(main=text)) == expected


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("p = Poller()\np.add('a.b', f)", [("a.b", False)]),
        ("p = Poller()\np.add('x', f, event='a.b')", [("a.b", True)]),
        ("p = Poller()\np.add(name='a.b', measure=f)", [("a.b", False)]),
        ("p = Poller()\np.remove('a.b')", []),
        ("p = heliograph.poller.Poller()\np.add('a.b', f)", [("a.b", False)]),
        ("async def f():\n  async with Poller(1) as p: p.add('a.b', f)", [("a.b", False)]),
        ("class P(Poller): pass\npoller = P()\npoller.add('a.b', f)", [("a.b", False)]),
        ("class P:\n  def add(self): pass\npoller = P()\npoller.add('a.b', f)", []),
        ("def f(p: Poller): p.add('a.b', f)", [("a.b", False)]),
        ("def f(poller): poller.add('a.b', f)", [("a.b", False)]),
        ("def f(self): self._poller.add('a.b', f)", [("a.b", False)]),
        ("def f(poller): poller.remove('a.b')", []),
        ("names.add('a.b')", []),
    ],
)
def test_poller_measurements_are_recognized(
    project: Project, source: str, expected: list[tuple[str, bool]]
) -> None:
    text = f"import heliograph.poller\nfrom heliograph.poller import Poller\n{source}"

    executions = run_scan(project(main=text)).executions

    assert [(execution.name, execution.certain) for execution in executions] == expected


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("N = 'a.b'\nexecute(N)", ["a.b"]),
        ("N: str = 'a.b'\nexecute(N)", ["a.b"]),
        ("N: str\nexecute(N)", ["*"]),
        ("A, (B, *C) = 'a.b', x\nexecute(A); execute(B)", ["a.b", "*"]),
        ("[A, B] = 'a.b', 'a.c'\nexecute(B)", ["a.c"]),
        ("A, B = pair\nexecute(A)", ["*"]),
        ("P = 'a'\nexecute(P + '.b')", ["a.b"]),
        ("P = 'a'\nexecute(f'{P}.b')", ["a.b"]),
        ("P = 'a'\nexecute(f'{P!r}.b')", ["*.b"]),
        ("execute(f'a.{x}.b')", ["a.*.b"]),
        ("execute(x + '.b')", ["*.b"]),
        ("execute(x + y)", ["*"]),
        ("execute('a.b' if x else 'a.c')", ["a.b", "a.c"]),
        ("execute(E if x else N)", ["*"]),
        ("for n in ('a.b', 'a.c'): execute(n)", ["a.b", "a.c"]),
        ("for n in names: execute(n)", ["*"]),
        ("[execute(n) for n in ['a.b']]", ["a.b"]),
        ("async def f():\n  async for n in x: execute(n)", ["*"]),
        ("with open(x) as N: execute(N)", ["*"]),
        ("with open(x): execute('a.b')", ["a.b"]),
        ("N = 'a'\nN += '.b'\nexecute(N)", ["*"]),
        ("N = 'a'\ncounts[N] += 1\nexecute(N)", ["a"]),
        ("class C:\n  n = 'a'\n  def f(self): self.n += '.b'; execute(self.n)", ["*"]),
        ("N = N + '.b'\nexecute(N)", ["*.b"]),
        ("N = 'a.b'\ndef f(N): execute(N)", ["*"]),
        ("N = 'a.b'\ndef f(*, x=N, y): execute(x); execute(N)", ["*", "a.b"]),
        ("def f():\n  N = 'a.b'\n  def g(): execute(N)", ["a.b"]),
        ("f = lambda n='a.b': execute('a.c')", ["a.c"]),
        (
            "class C:\n  N = 'a.b'\n  execute(N)\n  def f(self): execute(self.N)",
            ["a.b", "*", "a.b"],
        ),
        ("class C:\n  N = 'a.b'\n  def f(self): execute(N)", ["*"]),
        ("class C:\n  N = 'a.b'\nexecute(C.N); execute(C.M)", ["a.b", "*"]),
        ("class C(D):\n  @staticmethod\n  def f(): x.y = 'a.b'; execute(x.y)", ["*"]),
        ("class C:\n  def f(self):\n    self.n['x'] = 'a.b'\n    self.n: str", []),
        ("def outer(self):\n  self.x = 'a.b'\n  execute(self.x)", ["*"]),
        ("def f():\n  from heliograph import execute as e\n  e('a.b')", ["a.b"]),
        ("execute('a.b'.lower())", ["*"]),
        ("execute(names['x'])", ["*"]),
        ("execute(1)", ["*"]),
        ("execute(" + "'' + " * 60 + "'a.b')", ["*a.b"]),
        ("N = 'b' if x else 'c'\nexecute(f'" + "{N}" * 7 + "')", ["*"]),
    ],
)
def test_event_name_expressions_are_resolved(
    project: Project, source: str, expected: list[str]
) -> None:
    assert emitted_names(project(main=f"from heliograph import execute\n{source}")) == expected


def test_name_with_too_many_alternatives_is_dynamic(project: Project) -> None:
    values = ", ".join(f"'a.b{number}'" for number in range(70))
    source = f"from heliograph import execute\nfor n in ({values}): execute(n)"

    assert emitted_names(project(main=source)) == ["*"]


EVENTS = """
    from heliograph import Event, Span
    PLACED = Event("shop.order.placed")
    PAYMENT: Final = cast("PaymentHandle", Span("shop.payment"))
"""


@pytest.mark.parametrize(
    "source",
    [
        "from shop.events import PLACED\nPLACED.execute({})",
        "from shop.events import *\nPLACED.execute({})",
        "from shop import events\nevents.PLACED.execute({})",
        "import shop.events\nshop.events.PLACED.execute({})",
        "import shop.events as e\ne.PLACED.execute({})",
        "from .events import PLACED\nPLACED.execute({})",
        "from . import events as e\ne.PLACED.execute({})",
        "from ..shop.events import PLACED\nPLACED.execute({})",
        "from shop.names import N\nfrom heliograph import execute\nexecute(N)",
        "from shop.names import Names\nfrom heliograph import execute\nexecute(Names.N)",
        "from shop.names import emit\nemit('shop.order.placed')",
    ],
)
@pytest.mark.parametrize("package", [True, False])
def test_names_and_handles_are_resolved_across_modules(
    project: Project, source: str, *, package: bool
) -> None:
    files = {
        "shop__events": EVENTS,
        "shop__names": """
            from heliograph import execute as emit
            PREFIX = "shop.order"
            N = PREFIX + ".placed"
            class Names:
                N = PREFIX + ".placed"
        """,
        "shop__main": source,
    }
    if package:
        files["shop____init__"] = ""

    result = run_scan(project(**files))

    assert [execution.name for execution in result.executions if execution.used] == [
        "shop.order.placed"
    ]


@pytest.mark.parametrize(
    "source",
    [
        "from .nowhere import PLACED\nPLACED.execute({})",
        "from .events import MISSING\nMISSING.execute({})",
        "from . import missing\nmissing.PLACED.execute({})",
        "from elsewhere.shop import PLACED\nPLACED.execute({})",
        "from .......... import PLACED\nPLACED.execute({})",
        "from .main import PLACED\nPLACED.execute({})",
        "from .main import *\nPLACED.execute({})",
        "import shop\nshop.nothing.execute({})",
    ],
)
def test_unresolvable_expression_counts_as_no_emission(project: Project, source: str) -> None:
    directory = project(shop____init__="", shop__events=EVENTS, shop__main=source)

    assert [execution for execution in run_scan(directory).executions if execution.used] == []


def test_reexported_handle_is_resolved(project: Project) -> None:
    directory = project(
        shop____init__="from .events import PLACED",
        shop__events=EVENTS,
        main="import shop\nshop.PLACED.execute({})",
    )

    assert [execution.name for execution in run_scan(directory).executions if execution.used] == [
        "shop.order.placed"
    ]


@pytest.mark.medium
def test_handles_of_a_standalone_module_are_recognized(project: Project) -> None:
    entries = "events: {a.b: {brief: B}}, spans: {a.c: {brief: C}}"
    module = standalone.render(load_text(f"{{catalog: a, version: 1.0.0, brief: A, {entries}}}"))
    use = "from a._telemetry import B, C\nB.execute({})\nwith C(): pass"

    assert emitted_names(project(a___telemetry=module, use=use)) == ["a.c(unused)", "a.b", "a.c()"]


def test_ambiguous_import_resolves_to_the_nearest_module(project: Project) -> None:
    directory = project(
        one__events="N = 'one.a'",
        one__main="from events import N\nfrom heliograph import execute\nexecute(N)",
        two__events="N = 'two.a'",
        two__main="from events import N\nfrom heliograph import execute\nexecute(N)",
    )

    result = scan([directory / "one", directory / "two"], [], complete=[])

    assert [execution.name for execution in result.executions] == ["one.a", "two.a"]


def test_execution_has_its_file_line_and_column(project: Project) -> None:
    directory = project(main="import heliograph\n\nif 1:\n    heliograph.execute('a.b', {})\n")

    [execution] = run_scan(directory).executions

    location = (execution.file, execution.line, execution.column)
    assert location == (str(directory / "main.py"), 4, 5)


# --- findings ---


def findings_for(project: Project, source: str) -> list[tuple[str, str]]:
    text = f"from heliograph import Event, Span, execute, span\n{source}"
    return rules(run_scan(project(main=text)))


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("execute('shop.order.placed')", []),
        ("execute('shop.payment.stop')", []),
        ("span('shop.payment')", []),
        ("execute('shop.order.plaecd')", [("unknown-event", "shop.order.plaecd")]),
        ("E = Event('shop.x')", [("unknown-event", "shop.x")]),
        ("span('shop.paymnt')", [("unknown-span", "shop.paymnt")]),
        ("span('shop.order.placed')", [("unknown-span", "shop.order.placed")]),
        ("execute('shop.payment')", [("unknown-event", "shop.payment")]),
        ("execute('shop.order.made')", [("deprecated-event", "shop.order.made")]),
        ("execute(f'shop.order.{x}')", [("dynamic-event", "shop.order.*")]),
        ("execute(x)", [("dynamic-event", "*")]),
        ("execute(f'store.{x}')", [("unknown-event", "store.*")]),
        ("span(f'store.{x}')", [("unknown-span", "store.*")]),
        ("E = Event(f'store.{x}')", []),
        ("poller.add('shop.order.placed', f)", []),
        ("poller.add('a-name-of-its-own', f)", []),
        ("poller.add('x', f, event='shop.x')", [("unknown-event", "shop.x")]),
    ],
)
def test_emitted_names_are_checked_against_the_catalog(
    project: Project, source: str, expected: list[tuple[str, str]]
) -> None:
    assert findings_for(project, source) == expected


@pytest.mark.parametrize(
    ("source", "expected_text"),
    [
        ("execute('shop.order.plaecd')", "did you mean 'shop.order.placed'"),
        ("execute('unheard.of')", "declare it, or specify the catalog that does"),
        ("execute('shop.payment')", "that name is a span"),
        ("span('shop.order.placed')", "that name is a point event"),
        ("execute(f'store.{x}')", "'store.*' matches nothing in any catalog"),
        ("execute('shop.order.made')", "use 'shop.order.placed'"),
        ("execute('shop.order.lost')", "deprecated: Nothing is lost any more"),
    ],
)
def test_finding_suggests_a_fix(project: Project, source: str, expected_text: str) -> None:
    text = f"from heliograph import execute, span\n{source}"

    [finding] = run_scan(project(main=text)).findings

    assert expected_text in finding.message
    assert finding.where is not None
    assert finding.where.line == 2


@pytest.mark.parametrize(
    "source",
    [
        "class Job:\n  event = ''\n  def run(self): execute(self.event)",
        "class Job:\n  name: str = 'job'\n  def run(self): execute(f'shop.order.{self.name}')",
        "class Job:\n  name = 'job'\nexecute(Job('shop.order.placed').name)",
        "name = 'shop.order.placed'\nexecute(name, {name: 1 for name in ('id', 'total')})",
        "for n in ['placed']: execute(f'shop.order.{n}')\nfor n in ['x.csv']: print(n)",
        "name = 'shop'\nname = name + '.order.placed'\nexecute(name)",
        "name = 'shop'\ndef f():\n  global name\n  name = get()\nexecute(name)",
    ],
)
def test_name_that_may_change_is_only_known_at_run_time(project: Project, source: str) -> None:
    assert {rule for rule, _ in findings_for(project, source)} == {"dynamic-event"}


@pytest.mark.parametrize(
    "source",
    [
        "N = ['shop.order.placed']\ndef f():\n  global N\n  N = [*N, 'x']\n  attach_many('a', N)",
        "N = [*N, *N]\nattach_many('a', N)",
        "class Log:\n  event = ''\n  def start(self): attach('a', self.event)",
    ],
)
def test_handler_whose_events_may_change_is_not_reported(project: Project, source: str) -> None:
    assert findings_for(project, f"from heliograph import attach, attach_many\n{source}") == []


@pytest.mark.parametrize(
    "source",
    [
        "class A:\n  event = Event('a.b')\nclass B(A):\n  def run(self): self.event.execute({})",
        "class Events:\n  b = Event('a.b')\nevents = Events()\nevents.b.execute({})",
        "B = None\ndef setup():\n  global B\n  B = Event('a.b')\ndef run(): B.execute({})",
    ],
)
def test_inherited_instance_and_global_handles_are_resolved(project: Project, source: str) -> None:
    assert emitted_names(project(main=f"from heliograph import Event\n{source}")) == ["a.b"]


HANDLES = """
from heliograph import Event, Span, attach, attach_many, on, span
E = Event("shop.order.placed")
S = Span("shop.payment")
"""


@pytest.mark.parametrize(
    "source",
    ["attach('h', E, f)", "attach('h', S.stop, f)", "attach_many('h', S, f)", "on(E, S)(f)"],
)
def test_attaching_to_a_handle_does_not_count_as_emitting(project: Project, source: str) -> None:
    assert emitted_names(project(main=HANDLES + source)) == ["shop.payment(unused)"]


def test_handles_are_resolved_as_the_names_of_pollers_and_spans(project: Project) -> None:
    names = emitted_names(project(main=HANDLES + "poller.add(E, f)\nspan(S)"))

    assert set(names) == {"shop.order.placed", "shop.payment()", "shop.payment(unused)"}


def unemitted_events(directory: Path, complete: list[str] | None) -> list[str]:
    documents = [document(), load_text(OTHER, "other.yaml")]
    findings = scan([directory], documents, complete).findings
    return [finding.subject for finding in findings if finding.rule == "unexecuted-event"]


def test_unemitted_events_of_complete_catalogs_are_reported(project: Project) -> None:
    directory = project(main="from heliograph import execute\nexecute('shop.order.placed')")

    assert unemitted_events(directory, ["shop"]) == ["shop.order.shipped", "shop.payment"]
    assert unemitted_events(directory, ["other"]) == ["other.thing"]
    assert unemitted_events(directory, []) == []


def test_only_catalogs_in_use_must_be_complete_by_default(project: Project) -> None:
    directory = project(main="from heliograph import execute\nexecute('shop.order.placed')")

    assert unemitted_events(directory, None) == ["shop.order.shipped", "shop.payment"]


def test_defining_a_handle_is_not_an_emission(project: Project) -> None:
    directory = project(shop__events=EVENTS)

    assert unemitted_events(directory, ["shop"]) == [
        "shop.order.placed",
        "shop.order.shipped",
        "shop.payment",
    ]


def test_handle_alias_is_only_an_emission_when_used(project: Project) -> None:
    events = """
    from heliograph import Event
    PLACED = Event("shop.order.placed")
    MADE = PLACED
    """
    directory = project(events=events)
    assert emitted_names(directory) == []

    directory = project(events=events, shop="from events import MADE\nMADE.execute({})\n")
    assert emitted_names(directory) == ["shop.order.placed"]


def test_calling_a_handle_is_an_emission_but_comparing_it_is_not(project: Project) -> None:
    events = 'from heliograph import Event\nPLACED = Event("shop.order.placed")'
    handler = """
    import events

    def handle(event):
        match event:
            case events.PLACED:
                return event == events.PLACED
    """
    assert emitted_names(project(events=events, shop=handler)) == []

    directory = project(events=events, shop="from events import PLACED\nPLACED(lines=3)\n")
    assert emitted_names(directory) == ["shop.order.placed"]


def test_span_counts_as_emitted_if_any_of_its_events_is(project: Project) -> None:
    directory = project(main="from heliograph import execute\nexecute('shop.payment.stop')")

    assert unemitted_events(directory, ["shop"]) == ["shop.order.placed", "shop.order.shipped"]


def test_dynamic_name_counts_as_emitting_the_events_it_matches(project: Project) -> None:
    directory = project(main="from heliograph import execute\nexecute(f'shop.order.{x}')")

    assert unemitted_events(directory, ["shop"]) == ["shop.payment"]


def test_fully_dynamic_name_counts_as_emitting_nothing(project: Project) -> None:
    directory = project(main="from heliograph import execute, span\nexecute(x)\nspan(x)")

    assert unemitted_events(directory, ["shop"]) == [
        "shop.order.placed",
        "shop.order.shipped",
        "shop.payment",
    ]


@pytest.mark.parametrize("ignore", ["unknown-event", "unknown-event:shop.x"])
def test_ignore_suppresses_a_rule_or_one_subject(project: Project, ignore: str) -> None:
    directory = project(main="from heliograph import execute\nexecute('shop.x')\nexecute('shop.y')")

    result = scan([directory], [document()], [], [ignore])

    expected = [] if ignore == "unknown-event" else [("unknown-event", "shop.y")]
    assert rules(result) == expected


def test_ignoring_an_unknown_rule_is_rejected() -> None:
    with pytest.raises(ValueError, match="did you mean 'unknown-event'"):
        scan([], [], ignore=["unkown-event"])


# --- files ---


@pytest.mark.parametrize(
    ("raw", "line", "expected_text"),
    [
        (b"x = 1\ndef f(:\n", 2, "invalid syntax"),
        (b"x = '\0'\n", 1, "null bytes"),
        (b"x = '\xff'\n", 1, "utf-8|Non-UTF-8"),
        (b"# coding: nonsense\n", 1, "nonsense"),
        (b"x = " + b"(" * 5000 + b")" * 5000, 1, "nested"),
        (b"x = 1" + b" + 1" * 50_000, 1, "recursion|nested too deeply"),
        (b"x = 1" + b" + 1" * 400, 1, "nested too deeply"),
        (b"x = " + b"-" * 100_000 + b"1", 1, "too deeply nested to be read|too complex"),
    ],
)
def test_unparsable_file_produces_one_finding(
    project: Project,
    raw: bytes,
    line: int,
    expected_text: str,  # a pattern, because the message depends on the Python version
) -> None:
    directory = project(main="from heliograph import execute\nexecute('shop.order.placed')")
    (directory / "broken.py").write_bytes(raw)

    result = run_scan(directory)

    [finding] = result.findings
    assert finding.rule == "unreadable-source"
    assert re.search(expected_text, finding.message)
    assert finding.where is not None
    assert (finding.where.file, finding.where.line) == (str(directory / "broken.py"), line)
    assert result.files == (str(directory / "main.py"),)


def test_unreadable_file_produces_one_finding(project: Project) -> None:
    directory = project(main="")
    (directory / "gone.py").symlink_to(directory / "nowhere.py")

    [finding] = run_scan(directory).findings

    assert (finding.rule, finding.subject) == ("unreadable-source", str(directory / "gone.py"))
    assert "No such file" in finding.message


def test_hidden_build_and_virtualenv_directories_are_skipped(project: Project) -> None:
    directory = project(
        main="",
        env__main="",
        build__main="",
        deep__main="",
    )
    (directory / "env" / "pyvenv.cfg").write_text("")
    (directory / ".hidden").mkdir()
    (directory / ".hidden" / "main.py").write_text("")
    (directory / "notes.txt").write_text("no source")

    files = {Path(file).relative_to(directory).as_posix() for file in run_scan(directory).files}

    assert files == {"main.py", "deep/main.py"}


def test_file_listed_twice_is_read_once(project: Project) -> None:
    directory = project(main="from heliograph import execute\nexecute('a.b')")

    result = scan([directory, directory / "main.py"], [], [])

    assert result.files == (str(directory / "main.py"),)
    assert len(result.executions) == 1


def test_missing_path_raises_file_not_found(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match="no such file or directory"):
        scan([tmp_path / "nowhere"], [])


def test_every_rule_has_a_level_and_a_description() -> None:
    for level, brief in SCAN_RULES.values():
        assert level in LEVELS
        assert brief


ATTACHED = """
import heliograph
from heliograph import Telemetry, on
from heliograph.stream import events

telemetry = Telemetry()
NAMES = ["shop.order.placed", "shop.order.plcaed"]
heliograph.attach("a", "shop.order.shiped", print)
heliograph.attach("b", event="shop.order.shipped", handler=print)
telemetry.attach_many("c", NAMES, print)
telemetry.attach_many("d", [*NAMES, "shop.payment.stop", "shop.payment.end"], print)
heliograph.attach("e", "shop.order.made", print)
events("shop.order.gone")
heliograph.attach("f", unknown(), print)
heliograph.attach_many("g", unknown(), print)
heliograph.attach("h")
some = unknown()
heliograph.attach_many("i", some, print)


@on("shop.visit.stop", "shop.visit.ended")
def handle(*_): ...


with heliograph.span("shop.visit"):
    pass
"""


def test_handler_of_an_unemitted_event_is_reported(project: Project) -> None:
    result = run_scan(project(app=ATTACHED))

    findings = [finding for finding in result.findings if finding.rule == "unexecuted-handler"]
    assert [(finding.where and finding.where.line, finding.subject) for finding in findings] == [
        (8, "shop.order.shiped"),
        (10, "shop.order.plcaed"),
        (11, "shop.order.plcaed"),
        (11, "shop.payment.end"),
        (12, "shop.order.made"),
        (13, "shop.order.gone"),
        (21, "shop.visit.ended"),
    ]
    assert findings[0].message == (
        "a handler is attached to the event 'shop.order.shiped', which is never emitted; "
        "did you mean 'shop.order.shipped', 'shop.order.placed' or 'shop.order.lost'?"
    )
    assert "it was renamed to 'shop.order.placed'" in findings[4].message
    assert all(finding.kind != "handler" for finding in result.executions)


def test_handler_that_a_dynamic_name_may_match_is_not_reported(project: Project) -> None:
    source = """
        import heliograph

        for end in ("won", "lost"):
            heliograph.execute(f"game.{end}", {})
        heliograph.execute(f"raffle.{name()}", {})
        heliograph.execute(name(), {})
        heliograph.attach("a", "game.won", print)
        heliograph.attach("b", "raffle.won", print)
        heliograph.attach("c", "wholly.different", print)
        heliograph.attach("d", "shop.order.plaaced", print)
    """

    findings = [
        finding.subject
        for finding in run_scan(project(app=source)).findings
        if finding.rule == "unexecuted-handler"
    ]

    assert findings == ["shop.order.plaaced"]


def test_imports_resolve_in_a_namespace_package_below_src(tmp_path: Path) -> None:
    package = tmp_path / "src" / "acme" / "shop"
    package.mkdir(parents=True)
    (package / "__init__.py").touch()
    (package / "events.py").write_text("import heliograph\nSOLD = heliograph.Event('shop.sold')")
    (package / "app.py").write_text("from acme.shop.events import SOLD\nSOLD.execute({})")

    assert emitted_names(tmp_path) == ["shop.sold"]


def test_value_of_an_enum_member_is_resolved(project: Project) -> None:
    source = """
        import enum, heliograph
        class Names(enum.Enum):
            PLACED = "shop.order.placed"
        heliograph.execute(Names.PLACED.value, {})
    """

    assert emitted_names(project(app=source)) == ["shop.order.placed"]


def test_inherited_handle_is_resolved_through_the_subclass(project: Project) -> None:
    source = """
        import heliograph
        class Base:
            PLACED = heliograph.Event("shop.order.placed")
        class Shop(Base): ...
        Shop.PLACED.execute({})
    """

    assert emitted_names(project(app=source)) == ["shop.order.placed"]


@pytest.mark.parametrize("name", ['f"shop.{noun}.{verb}"', '"shop." + noun + "." + verb'])
def test_loop_over_pairs_does_not_report_other_combinations(project: Project, name: str) -> None:
    directory = project(
        app=f"""
        import heliograph
        for noun, verb in (("order", "placed"), ("order", "shipped"), ("payment", "stop")):
            heliograph.execute({name})
        """
    )

    assert rules(scan([directory], [document()])) == [("dynamic-event", "*")]


@pytest.mark.medium
def test_handler_is_checked_against_the_standalone_module_of_a_library(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = project(
        other____init__="",
        other__events=standalone.render(load_text(OTHER)),
        app="import heliograph\nheliograph.attach_many('a', ['other.thing', 'other.thnig'], print)",
    )
    monkeypatch.syspath_prepend(directory)

    result = scan([directory / "app.py"], [document()])

    assert rules(result) == [("unexecuted-handler", "other.thnig")]
    assert "'other.thing'" in result.findings[0].message
