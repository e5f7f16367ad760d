# SPDX-License-Identifier: Apache-2.0
"""What a node passes to its transport: the configuration and the services' callbacks."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import NamedTuple, Optional

from heliograph.partisan._channels import Channel
from heliograph.partisan._limits import Admission, Limits
from heliograph.partisan._local.inbox import Arrival, Inbox
from heliograph.partisan._managers import Manager
from heliograph.partisan._protocol.config import ProtocolConfig
from heliograph.partisan._protocol.effects import Effect
from heliograph.partisan._transport.link import Link
from heliograph.partisan._transport.tls import Tls
from heliograph.partisan.wire import Atom, Term
from heliograph.partisan.wire._authentication import Keyring
lazy from heliograph.partisan.faults import Faults


@dataclass(frozen=True, slots=True)
class Setup:
    """The validated configuration of a node; see the arguments of `Node`."""

    name: Atom
    channels: tuple[Channel, ...]
    listen: list[tuple[str, int]]
    advertise: tuple[str, ...]
    limits: Limits
    admission: Admission
    tls: Tls | None
    protocol: ProtocolConfig
    emulate_erlang: bool
    faults: Optional[Faults]  # noqa: UP045 - keeps the import lazy
    manager: Manager
    random: Random
    keyring: Keyring | None = None


class Services(NamedTuple):
    """Callbacks through which the driver passes messages and effects to the application layer."""

    inboxes: dict[str, Inbox]
    recent_inboxes: Callable[[], list[Inbox]]
    """Returns the open inboxes, and those that were closed recently."""
    deliver: Callable[[str | None, Term, Term], Arrival | None]
    """Called with the sender, destination and message, unless the fast path for inboxes applies."""
    on_control: Callable[[Link], None]
    """Called after a link has delivered control messages."""
    on_effect: Callable[[Effect], None]
    """Called with each effect that is a notification rather than an I/O command."""
    on_disconnect: Callable[[str], None]
    """Called with a peer's name when it has no incoming connection left."""
    on_hangup: Callable[[Link], None]
    """Called with an established outgoing link just before the protocol closes it."""
