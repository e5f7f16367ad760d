# SPDX-License-Identifier: Apache-2.0
"""Attaching, detaching and listing handlers, and the validation of their arguments."""

from __future__ import annotations

import functools
import sys
from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from typing import Any
from unittest import mock

import pytest

from heliograph import (
    EventNameError,
    HandlerExistsError,
    HandlerInfo,
    HandlerNotFoundError,
    Telemetry,
    declare_policy,
)


def ignore(*_: object) -> None:
    pass


def four_arguments(event: str, measurements: Any, metadata: Any, config: Any) -> None:
    pass


class ThreeArguments:
    """Takes three arguments, or with `class_method` four."""

    def __call__(self, event: str, measurements: Any, metadata: Any) -> None:
        pass

    def method(self, event: str, measurements: Any, metadata: Any) -> None:
        pass

    @staticmethod
    def static_method(event: str, measurements: Any, metadata: Any) -> None:
        pass

    @classmethod
    def class_method(cls, event: str, measurements: Any, metadata: Any, config: Any) -> None:
        pass


class Ignoring:
    def __repr__(self) -> str:
        return "Ignoring()"  # an address would change the test's ID on every run

    def __call__(self, *_: object) -> None:
        pass

    def method(self, *_: object) -> None:
        pass

    @classmethod
    def class_method(cls, *_: object) -> None:
        pass

    @staticmethod
    def static_method(*_: object) -> None:
        pass


async def coroutine(*_: object) -> None:
    pass


def generator(*_: object) -> Generator[None]:
    yield


async def async_generator(*_: object) -> AsyncGenerator[None]:
    yield


class Awaitable:
    async def __call__(self, *_: object) -> None:
        pass

    async def method(self, *_: object) -> None:
        pass


WELL_FORMED = ["a", "a.b", "modboss.read.stop", "a1.b_2.c__", "z" * 1_000, ".".join(["a"] * 500)]
MALFORMED = [
    ("", "''"),
    (".", "''"),
    ("a.", "''"),
    (".a", "''"),
    ("a..b", "''"),
    ("A.b", "'A'"),
    ("a.B", "'B'"),
    ("a.1b", "'1b'"),
    ("a._b", "'_b'"),
    ("a b", "'a b'"),
    ("a-b.c", "'a-b'"),
    ("a.*", "'*'"),
    ("a.b\n", r"'b\n'"),
    ("a.é", "'é'"),
    ("ä.b", "'ä'"),
    ("a.²", "'²'"),
    ("a.b\0", r"'b\x00'"),
]


class TestNames:
    @pytest.mark.parametrize("name", WELL_FORMED, ids=lambda name: name[:20])
    def test_dotted_segments_are_a_valid_name(self, telemetry: Telemetry, name: str) -> None:
        telemetry.attach("h", name, ignore)

        assert [info.event for info in telemetry.list_handlers()] == [name]

    @pytest.mark.parametrize(("name", "segment"), MALFORMED)
    @pytest.mark.parametrize(
        "use",
        [
            lambda t, name: t.attach("h", name, ignore),
            lambda t, name: t.attach_many("h", ["a.b", name], ignore),
            lambda t, name: t.event(name),
            lambda t, name: t.spanning(name),
            lambda t, name: t.span(name),
            lambda t, name: t.traced(name),
        ],
        ids=["attach", "attach_many", "event", "spanning", "span", "traced"],
    )
    def test_malformed_name_is_rejected_with_its_invalid_segment(
        self, telemetry: Telemetry, name: str, segment: str, use: Callable[[Telemetry, str], object]
    ) -> None:
        with pytest.raises(EventNameError) as caught:
            use(telemetry, name)

        assert repr(name) in str(caught.value)
        assert f"malformed at {segment}" in str(caught.value)
        assert "shop.order.placed" in str(caught.value)
        assert telemetry.list_handlers() == []

    def test_pattern_is_rejected_with_a_hint_to_use_a_catalog(self, telemetry: Telemetry) -> None:
        with pytest.raises(EventNameError, match=r"patterns need a catalog"):
            telemetry.attach("h", "shop.order.*", ignore)

    def test_event_name_error_is_a_value_error(self) -> None:
        assert issubclass(EventNameError, ValueError)

    @pytest.mark.parametrize("name", [None, 1, b"a.b", ["a", 1], ("a", None)])
    def test_non_string_name_is_rejected(self, telemetry: Telemetry, name: Any) -> None:
        with pytest.raises(TypeError) as caught:
            telemetry.attach("h", name, ignore)

        assert str(caught.value) == f"event name {name!r} is not a string"

    @pytest.mark.parametrize("name", [["a", "b"], ("a", "b")])
    def test_list_of_segments_is_rejected_with_the_joined_name(
        self, telemetry: Telemetry, name: Any
    ) -> None:
        with pytest.raises(TypeError, match=r"is not a string; use 'a\.b'$"):
            telemetry.attach("h", name, ignore)

    def test_error_for_a_span_mentions_its_prefix(self, telemetry: Telemetry) -> None:
        with pytest.raises(EventNameError, match=r"^span prefix 'A' is malformed"):
            telemetry.spanning("A")


class TestHandlerIds:
    @pytest.mark.parametrize(
        "handler_id", ["h", "", None, 0, ("module", 7), frozenset({1}), Ignoring(), b"h"], ids=repr
    )
    def test_any_hashable_id_is_accepted(self, telemetry: Telemetry, handler_id: Any) -> None:
        telemetry.attach(handler_id, "a.b", ignore)
        assert [info.handler_id for info in telemetry.list_handlers()] == [handler_id]

        telemetry.detach(handler_id)
        assert telemetry.list_handlers() == []

    @pytest.mark.parametrize("handler_id", [[], {}, ("a", [])], ids=repr)
    def test_unhashable_id_is_rejected(self, telemetry: Telemetry, handler_id: Any) -> None:
        with pytest.raises(TypeError) as caught:
            telemetry.attach(handler_id, "a.b", ignore)

        assert str(caught.value) == (
            f"handler id {handler_id!r} is not hashable; use a string or a tuple"
        )

    def test_duplicate_id_is_rejected_with_the_existing_events(self, telemetry: Telemetry) -> None:
        telemetry.attach_many("h", ["a.b", "c.d"], ignore)

        with pytest.raises(HandlerExistsError) as caught:
            telemetry.attach("h", "e.f", ignore)

        assert str(caught.value) == (
            "handler id 'h' is already attached to a.b, c.d; detach it first, choose another id, "
            "or attach with replace=True"
        )
        assert isinstance(caught.value, ValueError)
        assert {info.event for info in telemetry.list_handlers()} == {"a.b", "c.d"}

    def test_replace_swaps_the_handler_and_its_events(self, telemetry: Telemetry) -> None:
        seen: list[int] = []

        def cell(run: int) -> None:
            @telemetry.on("a.b", "c.d", id="h", replace=True)
            def see(*_event: object) -> None:
                seen.append(run)

        for run in (1, 2):
            cell(run)
            telemetry.execute("a.b", {})
        telemetry.attach("h", "a.b", ignore, replace=True)
        telemetry.execute("c.d", {})

        assert seen == [1, 2]
        assert [info.event for info in telemetry.list_handlers()] == ["a.b"]

    def test_equal_ids_are_duplicates(self, telemetry: Telemetry) -> None:
        telemetry.attach(1, "a.b", ignore)

        with pytest.raises(HandlerExistsError):
            telemetry.attach(1.0, "c.d", ignore)

    def test_dispatchers_share_no_ids(self, telemetry: Telemetry) -> None:
        telemetry.attach("h", "a.b", ignore)
        Telemetry().attach("h", "a.b", ignore)

    def test_detaching_an_unknown_id_raises(self, telemetry: Telemetry) -> None:
        with pytest.raises(HandlerNotFoundError) as caught:
            telemetry.detach("h")

        assert str(caught.value) == (
            "no handler is attached with the id 'h'; list_handlers() shows the attached handlers"
        )
        assert isinstance(caught.value, LookupError)

    def test_unhashable_id_is_never_found(self, telemetry: Telemetry) -> None:
        with pytest.raises(HandlerNotFoundError):
            telemetry.detach([])  # type: ignore[arg-type]  # invalid on purpose

    def test_failed_attach_attaches_nothing(self, telemetry: Telemetry) -> None:
        with pytest.raises(EventNameError):
            telemetry.attach_many("h", ["a.b", "C"], ignore)

        with pytest.raises(HandlerNotFoundError):
            telemetry.detach("h")
        assert not telemetry.event("a.b").handlers


class TestOn:
    def test_decorated_function_is_attached_under_its_name(self, telemetry: Telemetry) -> None:
        seen = []

        @telemetry.on("a.b", "a.c", config=3)
        def note(event: str, _measured: Any, _metadata: Any, config: Any) -> None:
            seen.append((event, config))

        telemetry.execute("a.b", {})
        telemetry.execute("a.c", {})

        assert seen == [("a.b", 3), ("a.c", 3)]
        (info, _) = telemetry.list_handlers()
        assert info.handler is note
        assert info.handler_id == f"{__name__}.{note.__qualname__}"

    def test_decorator_accepts_the_options_of_attach(self, telemetry: Telemetry) -> None:
        telemetry.on("a.b", id="mine", on_failure="detach")(ignore)

        (info,) = telemetry.list_handlers()
        assert (info.handler_id, info.on_failure) == ("mine", "detach")
        with pytest.raises(HandlerExistsError):
            telemetry.on("a.b", id="mine")(ignore)
        with pytest.raises(ValueError, match="pass at least one name"):
            telemetry.on()(ignore)

    @pytest.mark.parametrize("replace", [False, True])
    def test_stacked_decorators_add_up(self, telemetry, record, calls, replace):
        telemetry.on("a.b", "a.c", replace=replace)(record)
        telemetry.on("a.c", "a.d", replace=replace)(record)

        for name in "a.b", "a.c", "a.d":
            telemetry.execute(name)
        telemetry.detach(telemetry.list_handlers()[0].handler_id)

        assert [event for event, *_ in calls] == ["a.b", "a.c", "a.d"]
        assert telemetry.list_handlers() == []

    def test_redefined_function_replaces_the_whole_stack(self, telemetry):
        for outer in "a.c", "a.d":

            @telemetry.on(outer, replace=True)
            @telemetry.on("a.b", replace=True)
            def audit(*_):
                pass

        handlers = [(info.event, info.handler) for info in telemetry.list_handlers()]
        assert handlers == [("a.b", audit), ("a.d", audit)]

    @pytest.mark.parametrize("replace", [False, True])
    @pytest.mark.parametrize("options", [{"config": []}, {"on_failure": "detach"}])
    def test_stacked_decorators_with_other_options_need_ids(self, telemetry, options, replace):
        telemetry.on("a.b", replace=replace)(ignore)

        with pytest.raises(HandlerExistsError, match="its own id"):
            telemetry.on("a.c", replace=replace, **options)(ignore)
        telemetry.on("a.c", id="other", **options)(ignore)

        assert [info.event for info in telemetry.list_handlers()] == ["a.b", "a.c"]

    def test_replace_changes_the_config_of_the_same_events(self, telemetry):
        for config in 1, 2:
            telemetry.on("a.b", config=config, replace=True)(ignore)

        assert [info.config for info in telemetry.list_handlers()] == [2]

    def test_method_is_reported_unless_it_is_bound(self, telemetry, caplog):
        class Audit:
            def handle(self, event, measurements, metadata, config=None):
                pass

        telemetry.on("a.b", id="bound")(Audit().handle)
        assert caplog.messages == []
        telemetry.on("a.b")(Audit.handle)

        (message,) = caplog.messages
        assert "'self' would receive the event" in message


class TestSpanName:
    @pytest.mark.parametrize("order", ["handler first", "span first"])
    def test_handler_on_a_span_name_is_logged_once(self, telemetry, caplog, order):
        if order == "span first":
            telemetry.spanning("a.b")

        for number in range(2):
            telemetry.attach(number, "a.b", ignore)
            with telemetry.span("a.b"):
                pass

        (message,) = caplog.messages
        assert "'a.b.stop'" in message

    def test_handle_of_an_undeclared_event_does_not_prevent_the_warning(self, telemetry, caplog):
        telemetry.attach("h", telemetry.event("a.b"), ignore)
        telemetry.spanning("a.b")

        assert len(caplog.messages) == 1

    def test_declared_event_with_a_span_name_is_not_logged(self, telemetry, caplog):
        declare_policy({"events": ["a.b"]})
        telemetry.attach("h", "a.b", ignore)
        telemetry.spanning("a.b")

        assert caplog.messages == []

    def test_observers_and_handlers_of_span_events_are_not_logged(self, telemetry, caplog):
        telemetry.attach("h", "a.b.stop", ignore)
        telemetry.event("a.b")
        with telemetry.observe(ignore), telemetry.span("a.b"):
            pass

        assert caplog.messages == []


class TestHandlers:
    @pytest.mark.parametrize(
        "handler",
        [
            ignore,
            lambda *_: None,
            functools.partial(ignore, 1),
            Ignoring(),
            Ignoring().method,
            Ignoring.class_method,
            Ignoring.static_method,
            print,
            [].append,
            dict,
        ],
    )
    def test_any_callable_is_accepted(self, telemetry: Telemetry, handler: Any) -> None:
        telemetry.attach("h", "a.b", handler)

        assert [info.handler for info in telemetry.list_handlers()] == [handler]

    @pytest.mark.parametrize("handler", [None, "print", 1, object()])
    def test_non_callable_handler_is_rejected(self, telemetry: Telemetry, handler: Any) -> None:
        with pytest.raises(TypeError) as caught:
            telemetry.attach("h", "a.b", handler)

        assert str(caught.value) == f"handler 'h' is not callable: {handler!r}"

    @pytest.mark.parametrize(
        "handler",
        [
            lambda event, measured, metadata: None,
            lambda: None,
            lambda event, measured, metadata, config, more: None,
            lambda *_, needed: None,
            ThreeArguments().method,
            ThreeArguments().static_method,
            ThreeArguments(),
            functools.partial(four_arguments, 1),
            functools.partial(four_arguments, config=1),
            functools.partial(lambda *_, needed, other: None, needed=1),
        ],
        ids=range(10),
    )
    def test_handler_with_wrong_signature_is_rejected(
        self, telemetry: Telemetry, handler: Any
    ) -> None:
        with pytest.raises(TypeError) as caught:
            telemetry.attach("h", "a.b", handler)

        assert str(caught.value) == (
            f"handler 'h' can't be called with 4 arguments: {handler!r}; "
            "it must accept event, measurements, metadata, config"
        )
        with pytest.raises(TypeError, match="with 3 arguments"):
            telemetry.observe(four_arguments)
        assert telemetry.list_handlers() == []

    @pytest.mark.parametrize(
        "handler",
        [
            four_arguments,
            lambda event, measured=1, *rest, named=2: None,
            lambda event, measured, metadata, config, more=1, **others: None,
            functools.partial(lambda more, *rest, named: None, 1, named=2),
            functools.partial(lambda a, b, c, d, e: None, e=1),
            ThreeArguments.class_method,
            mock.Mock(),
            mock.create_autospec(four_arguments),
        ],
        ids=range(8),
    )
    def test_handler_with_four_arguments_is_accepted(
        self, telemetry: Telemetry, handler: Any
    ) -> None:
        telemetry.attach("h", "a.b", handler)

        telemetry.execute("a.b", {}, {})

        assert [info.failures for info in telemetry.list_handlers()] == [0]

    @pytest.mark.parametrize(
        "handler",
        [
            coroutine,
            generator,
            async_generator,
            Awaitable(),
            Awaitable().method,
            functools.partial(coroutine, 1),
            functools.partial(functools.partial(Awaitable(), 1), 2),
        ],
    )
    def test_coroutine_or_generator_handler_is_rejected(
        self, telemetry: Telemetry, handler: Any
    ) -> None:
        with pytest.raises(TypeError) as caught:
            telemetry.attach("h", "a.b", handler)

        assert "handler 'h' is a coroutine or generator function" in str(caught.value)
        assert "from heliograph.stream import events" in str(caught.value)
        assert telemetry.list_handlers() == []

    def test_class_of_callable_instances_is_rejected(self, telemetry: Telemetry) -> None:
        with pytest.raises(TypeError, match=r"class Ignoring; .* such as Ignoring\(\)$"):
            telemetry.attach("h", "a.b", Ignoring)

    @pytest.mark.parametrize("policy", ["", "drop", None, "raise", "Detach"])
    def test_unknown_policy_is_rejected(self, telemetry: Telemetry, policy: Any) -> None:
        with pytest.raises(ValueError, match="must be 'detach', 'keep' or 'quarantine'") as caught:
            telemetry.attach("h", "a.b", ignore, on_failure=policy)

        assert f"handler 'h': on_failure is {policy!r}" in str(caught.value)


class TestAttachMany:
    def test_any_iterable_of_names_is_accepted(self, telemetry: Telemetry) -> None:
        def names() -> Iterator[str]:
            yield from ("a.b", "c.d")

        telemetry.attach_many("h", names(), ignore)

        assert [info.event for info in telemetry.list_handlers()] == ["a.b", "c.d"]

    def test_single_string_is_rejected(self, telemetry: Telemetry) -> None:
        with pytest.raises(TypeError) as caught:
            telemetry.attach_many("h", "a.b", ignore)

        assert str(caught.value) == (
            "attach_many takes several event names, not the string 'a.b'; "
            "use attach for a single event"
        )

    def test_non_iterable_events_are_rejected(self, telemetry: Telemetry) -> None:
        events: Any = None
        with pytest.raises(TypeError) as caught:
            telemetry.attach_many("h", events, ignore)

        assert str(caught.value) == (
            "attach_many takes several event names, not None; pass a list of names"
        )

    def test_empty_list_of_names_is_rejected(self, telemetry: Telemetry) -> None:
        with pytest.raises(ValueError, match="no events for handler 'h'; pass at least one name"):
            telemetry.attach_many("h", [], ignore)

    def test_duplicate_names_are_ignored(self, telemetry: Telemetry) -> None:
        telemetry.attach_many("h", ["a.b", "c.d", "a.b"], ignore)

        assert [info.event for info in telemetry.list_handlers()] == ["a.b", "c.d"]
        assert telemetry.list_handlers()[0].events == ("a.b", "c.d")

    def test_handler_gets_the_same_config_for_all_events(
        self, telemetry: Telemetry, calls: list[Any], record: Callable[..., None]
    ) -> None:
        config = {"limit": 1}
        telemetry.attach_many("h", ["a.b", "c.d"], record, config)

        telemetry.execute("a.b", {})
        telemetry.execute("c.d", {})

        assert [call[3] for call in calls] == [config, config]
        assert all(call[3] is config for call in calls)


class TestListHandlers:
    def test_item_describes_one_event_of_one_handler(self, telemetry: Telemetry) -> None:
        telemetry.attach_many("h", ["a.b", "c.d"], ignore, 7, on_failure="keep")

        assert telemetry.list_handlers("c") == [
            HandlerInfo("h", "c.d", ignore, 7, "keep", "attached", 0, ("a.b", "c.d"))
        ]

    def test_default_failure_policy_is_keep(self, telemetry: Telemetry) -> None:
        telemetry.attach("h", "a.b", ignore)
        telemetry.attach_many("i", ["a.b"], ignore)
        telemetry.on("a.b")(ignore)

        assert {info.on_failure for info in telemetry.list_handlers()} == {"keep"}

    @pytest.mark.parametrize(
        ("prefix", "expected"),
        [
            ("", ["shop", "shop.order", "shop.order.placed", "shop.orders"]),
            ("shop", ["shop", "shop.order", "shop.order.placed", "shop.orders"]),
            ("shop.order", ["shop.order", "shop.order.placed"]),
            ("shop.order.placed", ["shop.order.placed"]),
            ("shop.ord", []),
            ("other", []),
        ],
    )
    def test_prefix_matches_whole_segments(
        self, telemetry: Telemetry, prefix: str, expected: list[str]
    ) -> None:
        for name in ("shop", "shop.order", "shop.order.placed", "shop.orders"):
            telemetry.attach(name, name, ignore)

        assert [info.event for info in telemetry.list_handlers(prefix)] == expected

    def test_returned_list_is_a_copy(self, telemetry: Telemetry) -> None:
        telemetry.attach("h", "a.b", ignore)
        telemetry.list_handlers().clear()

        assert len(telemetry.list_handlers()) == 1

    def test_handler_info_counts_failures(self, telemetry: Telemetry) -> None:
        def fail(*_: object) -> None:
            raise RuntimeError

        telemetry.attach("h", "a.b", fail, on_failure="keep")
        for _ in range(3):
            telemetry.execute("a.b", {})

        assert [info.failures for info in telemetry.list_handlers()] == [3]


def test_on_without_parentheses_is_rejected(telemetry: Telemetry, record) -> None:
    with pytest.raises(TypeError, match="event names"):
        telemetry.on(record)


@pytest.mark.parametrize(
    ("handler_id", "event", "warns"),
    [("shop.order.placed", "log", True), ("log", "tick", False), ("app.log", "shop.tick", False)],
)
def test_swapped_id_and_event_cause_a_warning(
    telemetry: Telemetry, record, caplog, handler_id: str, event: str, warns: bool
) -> None:
    telemetry.attach(handler_id, event, record)

    assert ("swapped" in caplog.text) is warns


def test_list_of_event_names_is_not_mistaken_for_segments(telemetry: Telemetry) -> None:
    names: Any = ["shop.placed", "shop.paid"]
    with pytest.raises(TypeError, match="separate arguments") as caught:
        telemetry.on(names)(four_arguments)

    assert "shop.placed.shop.paid" not in str(caught.value)


def test_on_requires_an_id_for_a_handler_without_a_name(telemetry: Telemetry) -> None:
    with pytest.raises(TypeError, match="id="):
        telemetry.on("a.b")(functools.partial(four_arguments))


def test_mock_with_the_spec_of_a_function_can_be_attached(telemetry: Telemetry) -> None:
    handler = mock.Mock(spec=four_arguments)
    telemetry.attach("mock", "a.b", handler)
    telemetry.execute("a.b", {})

    handler.assert_called_once()


def test_replacing_a_handler_never_leaves_its_event_without_one(telemetry: Telemetry) -> None:
    telemetry.attach_many("audit", ["a.b", "a.old"], ignore)
    event = telemetry.event("a.b")
    handler_counts = set()

    # The profiler runs at each call and return, where another thread could emit the event.
    previous_profiler = sys.getprofile()
    sys.setprofile(lambda *_: handler_counts.add(len(event.handlers)))
    try:
        telemetry.attach_many("audit", ["a.b", "a.new"], four_arguments, replace=True)
    finally:
        sys.setprofile(previous_profiler)

    assert handler_counts == {1}
    assert not telemetry.event("a.old").handlers
    assert [info.event for info in telemetry.list_handlers()] == ["a.b", "a.new"]
