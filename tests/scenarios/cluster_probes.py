# SPDX-License-Identifier: Apache-2.0
"""Follows individual messages through a node. Only this part of the harness uses internals.

Events count messages without identifying them, so one reported drop could excuse another loss. The
probes only observe, and recognize a message by the tag in its body.
"""

import re
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

from heliograph.partisan._local.event_reporter import EventReporter
from heliograph.partisan._local.inbox import Inbox
from heliograph.partisan._protocol.causal import CausalOrder
from heliograph.partisan._protocol.effects import Undelivered

_TAG = re.compile(rb"<message (\d+)>")


def make_body(number, size):
    return (b"<message %d>" % number).ljust(size)


def find_numbers(value):
    """Return the numbers of the messages in a value, whether they are wrapped or encoded."""
    if isinstance(value, bytes):
        return [int(number) for number in _TAG.findall(value)]
    if isinstance(value, tuple | list):
        return [number for item in value for number in find_numbers(item)]
    return []


@contextmanager
def probes(*, on_causal_receipt, on_arrival, on_drop):
    """Call the functions with a node's name and a message's number.

    Args:
        on_causal_receipt: A causal message has reached its node, which may hold it back.
        on_arrival: A message is put into an inbox.
        on_drop: A message is about to be counted by `partisan.message.dropped`.
    """

    def notify(callback, node, value):
        for number in find_numbers(value):
            callback(node, number)

    def before_receipt(order, causal, *_):
        notify(on_causal_receipt, order.node, causal.message)

    def before_put(inbox, item):
        notify(on_arrival, inbox._node, item)
        if inbox.overflow != "wait" and len(inbox) >= inbox.capacity:
            notify(on_drop, inbox._node, item if inbox.overflow == "drop_new" else inbox._items[0])

    def before_effect(reporter, effect):
        if isinstance(effect, Undelivered):
            notify(on_drop, reporter._node, effect.payloads)

    with ExitStack() as stack:
        stack.enter_context(_call_before(CausalOrder, "received", before_receipt))
        stack.enter_context(_call_before(Inbox, "_put", before_put))
        stack.enter_context(_call_before(EventReporter, "emit", before_effect))
        yield


def _call_before(owner, name, probe):
    method = getattr(owner, name)

    def probed(*args):
        probe(*args)
        return method(*args)

    return patch.object(owner, name, probed)
