# SPDX-License-Identifier: Apache-2.0
"""A Lifeguard failure detector, which distinguishes failed nodes from slow ones.

This builds two components of Dadgar, Phillips and Currey, "Lifeguard: Local Health Awareness for
More Accurate Failure Detection" (arXiv 1707.00788) on top of the keep-alive pings:

*   `LocalHealth`: a node whose timers fire late or whose pings fail may be slow itself, so it
    multiplies all its timeouts.
*   `Suspicion`: a peer that misses a ping is first suspected, and the other heliograph nodes are
    notified. Each confirmation shortens the time until the peer is declared down. The maximum
    timeout gives a slow node time to notice that it is the one at fault.

The paper sends indirect probes through random members. Here, each node that receives a suspicion
pings the suspect on its own connections, and then either confirms the suspicion or reports that
the suspect responded. That report is the paper's nack: it tells the suspecting node that the
problem may be local. The suspect also receives the suspicion, and refutes it.

In a full mesh, every node is connected to the suspect. With partial views only a few are, and
they may not be connected to the suspecting node (see `heliograph.partisan._protocol.witnesses`). A
suspicion is then a query to selected witnesses that includes a reply address. A witness with no
connection to the suspect reports that and is no longer waited for. Only responses from queried
nodes count.

| message                   | meaning: the sender            | result                      |
| ------------------------- | ------------------------------ | --------------------------- |
| `{suspect, Node}`         | also suspects the node         | one more confirmation       |
| `{suspect, Node, Asking}` | the same, in a partial view    | the same, and a response    |
| `{alive, Node}`           | has received data from it      | the maximum timeout applies |
| `{stranger, Node}`        | has no connection to it        | one witness fewer           |

`Detector` combines both components for one node. Its messages are only sent to heliograph nodes,
so Erlang nodes are unaffected.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from math import log, log10
from typing import Final, Literal, NamedTuple

from heliograph._util.public_classes import set_module
from heliograph.partisan._protocol.time_units import Nanoseconds, Timed
from heliograph.partisan.wire import Atom, Term

DETECTOR: Final = Atom("heliograph_detector")
"""The registered name that receives failure detector messages."""
_SUSPECT: Final = Atom("suspect")
_ALIVE: Final = Atom("alive")
_STRANGER: Final = Atom("stranger")
_SECOND: Final = 1_000_000_000

_DOWN_RETENTION_FACTOR: Final = 2
"""How long a node that was declared down is remembered, in multiples of the maximum suspicion
timeout, because other nodes may start suspecting it that much later."""
_MAX_TRACKED_NODES: Final = 1_024
"""Maximum number of nodes tracked as suspected only by others, and of nodes tracked as declared
down. The oldest is evicted."""


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class DetectionConfig(Timed):
    """Failure detector settings. Times are `timedelta` or nanoseconds.

    The detector is based on Lifeguard: any traffic clears a suspicion, and an overloaded node waits
    longer. A healthy node detects a failure within 1.25 times `idle_timeout`, plus `ping_timeout`
    and the suspicion.

    Raises:
        ValueError: A value is out of range.
    """

    suspicion: Nanoseconds = 4 * _SECOND
    """Minimum suspicion timeout for up to ten nodes. As in the paper, it grows with the logarithm
    of the cluster size. The default is memberlist's: a multiplier of 4 times a 1 s interval."""
    max_multiplier: int = 6
    """Ratio of the maximum to the minimum suspicion timeout; the paper's beta, as in memberlist."""
    confirmations: int = 3
    """Number of confirmations that reduce the timeout to its minimum; the paper's K."""
    witnesses: int = 6
    """With partial views, the number of witnesses to query, and of neighbors to advertise to each
    neighbor. The default is twice `confirmations` because some may have failed. With 0, no node is
    queried and the minimum timeout always applies."""
    max_health_multiplier: int = 8
    """Maximum factor by which poor local health lengthens timeouts; the paper's S and memberlist's
    `AwarenessMaxMultiplier`."""
    lag_tolerance: float = 0.5
    """Fraction of the ping timeout by which a timer may be late before the node counts as slow."""

    def __post_init__(self) -> None:
        super().__post_init__()
        for name, lowest in (
            ("suspicion", 1),
            ("max_multiplier", 1),
            ("confirmations", 0),
            ("witnesses", 0),
            ("max_health_multiplier", 1),
        ):
            if getattr(self, name) < lowest:
                value = getattr(self, name)
                raise ValueError(f"DetectionConfig.{name} is {value}; it must be at least {lowest}")
        if not self.lag_tolerance > 0:
            raise ValueError(
                f"DetectionConfig.lag_tolerance is {self.lag_tolerance}; it must be above 0"
            )


class LocalHealth:
    """A score for how likely this node is to be slow itself, where 0 is healthy.

    Args:
        limit: Exclusive upper bound of the score.

    Attributes:
        score: The paper's local health multiplier, minus one.
    """

    __slots__ = ("_limit", "score")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self.score: int = 0

    def degrade(self) -> None:
        """Raise the score after a missed ping, a late timer or a refuted suspicion."""
        self.score = min(self.score + 1, self._limit - 1)

    def recover(self) -> None:
        """Lower the score after an answered ping or a punctual timer."""
        self.score = max(self.score - 1, 0)

    def scaled(self, time: int) -> int:
        """Return a timeout scaled by the local health multiplier."""
        return time * (self.score + 1)


class Suspicion:
    """The state of one suspected peer.

    Args:
        began: When the suspicion started, in nanoseconds.
        shortest: Timeout with enough confirmations, in nanoseconds.
        longest: Timeout with no confirmations, in nanoseconds.
        needed: Number of confirmations for the minimum timeout, capped at the size of `asked`.
        asked: The witnesses that were queried.

    Attributes:
        began: When the suspicion started.
        asked: The queried witnesses, minus those with no connection to the suspect.
        confirmed: Witnesses that also suspect the peer.
        heard_by: Witnesses that still receive data from the peer.
    """

    __slots__ = (
        "_max_timeout",
        "_min_timeout",
        "_required_confirmations",
        "asked",
        "began",
        "confirmed",
        "heard_by",
    )

    def __init__(
        self, began: int, shortest: int, longest: int, needed: int, asked: Iterable[Atom]
    ) -> None:
        self.began: int = began
        self.asked: set[Atom] = set(asked)
        self.confirmed: set[Atom] = set()
        self.heard_by: set[Atom] = set()
        self._min_timeout = shortest
        self._max_timeout = longest
        self._required_confirmations = needed

    def confirm(self, by: Atom) -> None:
        """Record a witness's confirmation. Confirmations beyond `needed` are ignored."""
        self.heard_by.discard(by)
        if by in self.asked and len(self.confirmed) < self._required_confirmations:
            self.confirmed.add(by)

    def vouch(self, by: Atom) -> bool:
        """Record that a witness can still reach the suspect, so the problem may be local.

        Returns:
            Whether this is a new report from a queried witness.
        """
        self.confirmed.discard(by)
        if by not in self.asked or by in self.heard_by:
            return False
        self.heard_by.add(by)
        return True

    def release(self, by: Atom) -> None:
        """Stop waiting for a node that has no connection to the suspect."""
        for witnesses in (self.asked, self.confirmed, self.heard_by):
            witnesses.discard(by)

    def timeout(self) -> int:
        """Return the suspicion timeout in nanoseconds, measured from `began`.

        As in the paper, the timeout decreases from its maximum with the logarithm of the number
        of confirmations. It stays at the maximum while any witness can reach the suspect.
        """
        if self.heard_by:
            return self._max_timeout
        required_confirmations = min(self._required_confirmations, len(self.asked))
        if not required_confirmations:
            return self._min_timeout
        part = log(len(self.confirmed) + 1) / log(required_confirmations + 1)
        return max(
            self._min_timeout,
            self._max_timeout - round((self._max_timeout - self._min_timeout) * part),
        )


class Tell(NamedTuple):
    """Send a message to a peer's detector."""

    peer: Atom
    message: Term


class Probe(NamedTuple):
    """Ping a peer immediately."""

    peer: Atom


class Suspect(NamedTuple):
    """A suspicion has started."""

    peer: Atom
    timeout: int
    """Nanoseconds until it is declared down if no node confirms it."""


class Judge(NamedTuple):
    """A suspicion has been resolved."""

    peer: Atom
    outcome: Outcome
    """`alive` if the peer sent data, `down` if its connections must be closed, or `gone` if they
    have already closed."""
    duration: int
    """How long it was suspected, in nanoseconds."""
    confirmations: int


type Outcome = Literal["alive", "down", "gone"]
type Action = Tell | Probe | Suspect | Judge


class Detector:
    """The failure detector of one node.

    Args:
        node: The node's name.
        config: Settings.
        ping_timeout: Base pong timeout in nanoseconds.

    Attributes:
        health: The node's local health.
        suspects: Active suspicions by node name.
        introduction: The node spec sent to witnesses as a reply address. None in a full mesh,
            where every node already has it.
    """

    def __init__(self, node: Atom, config: DetectionConfig, ping_timeout: int) -> None:
        self.node = node
        self.config = config
        self.health: LocalHealth = LocalHealth(config.max_health_multiplier)
        self.suspects: dict[Atom, Suspicion] = {}
        self.introduction: Term = None
        self._remote_suspicions: dict[Atom, dict[Atom, int]] = {}  # suspect -> reporter -> time
        self._declared_down: dict[Atom, int] = {}  # when each node was declared down
        self._ping_timeout = ping_timeout

    # --- local health ---

    def pong_timeout(self) -> int:
        """Return the current pong timeout in nanoseconds."""
        return self.health.scaled(self._ping_timeout)

    def was_late(self, due: int, now: int) -> bool:
        """Return whether a timer fired too late to be trusted, and if so, degrade local health.

        After such a delay, data that peers sent in time may still be unread.
        """
        if now - due > self.config.lag_tolerance * self._ping_timeout:
            self.health.degrade()
            return True
        return False

    # --- peers ---

    def timeout_range(self, others: int) -> tuple[int, int]:
        """Return the minimum and maximum suspicion timeout for `others` peers, in nanoseconds."""
        min_timeout = round(self.config.suspicion * max(1.0, log10(others + 2)))
        return min_timeout, min_timeout * self.config.max_multiplier

    def on_missed_ping(
        self, peer: Atom, others: Sequence[Atom], now: int, *, among: int | None = None
    ) -> list[Action]:
        """Suspect a peer that has not answered a ping in time.

        Args:
            peer: The peer to suspect.
            others: Heliograph nodes to query as witnesses. May include `peer`.
            now: Monotonic time in nanoseconds.
            among: The total number of peers. Defaults to `len(others)`.
        """
        if peer in self.suspects:
            return []
        self.health.degrade()
        asked = [name for name in others if name != peer and name not in self.suspects]
        min_timeout, max_timeout = self.timeout_range(len(others) if among is None else among)
        suspicion = Suspicion(now, min_timeout, max_timeout, self.config.confirmations, asked)
        self.suspects[peer] = suspicion
        for by, at in self._remote_suspicions.pop(peer, {}).items():
            if now - at < max_timeout:
                suspicion.confirm(by)
        message: Term = (_SUSPECT, peer)
        if self.introduction is not None:
            message = (_SUSPECT, peer, self.introduction)
        messages: list[Action] = [Tell(name, message) for name in (peer, *asked)]
        return [Suspect(peer, suspicion.timeout()), *messages]

    def on_pong(self) -> None:
        """Record that a ping was answered."""
        self.health.recover()

    def on_alive(self, peer: Atom, now: int) -> list[Action]:
        """Record that a peer is alive, and notify the nodes that suspect it."""
        self._declared_down.pop(peer, None)
        suspecting = self._remote_suspicions.pop(peer, ())
        messages: list[Action] = [Tell(name, (_ALIVE, peer)) for name in suspecting]
        return [*self._resolve(peer, "alive", now), *messages]

    def on_disconnected(self, peer: Atom, now: int) -> list[Action]:
        """End the suspicion of a peer whose connections closed for another reason."""
        self._remote_suspicions.pop(peer, None)
        return self._resolve(peer, "gone", now)

    def reporters_of(self, peer: Atom) -> list[Atom]:
        """Return the nodes that have reported `peer` as a suspect, most recent last."""
        return [*self._remote_suspicions.get(peer, ())]

    def on_message(self, by: Atom, message: Term, now: int, *, knows: bool = True) -> list[Action]:
        """Handle a message from another node's detector.

        Args:
            by: The sender.
            message: The message.
            now: Monotonic time in nanoseconds.
            knows: Whether this node is connected to the subject of the message.
        """
        match message:
            case ("suspect", Atom(peer)):
                return self._on_suspicion(by, peer, now, asks=False, knows=knows)
            case ("suspect", Atom(peer), _):
                return self._on_suspicion(by, peer, now, asks=True, knows=knows)
            case ("alive", Atom(peer)):
                suspicion = self.suspects.get(peer)
                if suspicion is not None and suspicion.vouch(by):
                    self.health.degrade()
                return []
            case ("stranger", Atom(peer)):
                suspicion = self.suspects.get(peer)
                if suspicion is not None:
                    suspicion.release(by)
                return []
            case _:
                return []

    def _on_suspicion(
        self, by: Atom, peer: Atom, now: int, *, asks: bool, knows: bool
    ) -> list[Action]:
        if peer == self.node:
            self.health.degrade()  # this node failed to respond in time
            return [Probe(by)]  # the ping refutes the suspicion
        suspicion = self.suspects.get(peer)
        if suspicion is not None:
            suspicion.confirm(by)
            # A queried witness already knows that this node suspects the peer.
            return [Tell(by, (_SUSPECT, peer))] if asks and by not in suspicion.asked else []
        if asks and self._was_recently_declared_down(peer, now):
            return [Tell(by, (_SUSPECT, peer))]
        if asks and not knows:
            return [Tell(by, (_STRANGER, peer))]
        self._add_remote_suspicion(peer, by, now)
        return [Probe(peer)]

    def _was_recently_declared_down(self, peer: Atom, now: int) -> bool:
        declared_at = self._declared_down.get(peer)
        _, max_timeout = self.timeout_range(0)
        return declared_at is not None and now - declared_at < _DOWN_RETENTION_FACTOR * max_timeout

    def deadline(self, peer: Atom) -> int:
        """Return when a suspect is to be declared down, in nanoseconds."""
        suspicion = self.suspects[peer]
        return suspicion.began + self.health.scaled(suspicion.timeout())

    def judge(self, peer: Atom, now: int) -> list[Action]:
        """Declare a suspect down if its deadline has passed."""
        if peer not in self.suspects or now < self.deadline(peer):
            return []
        return self._resolve(peer, "down", now)

    def _resolve(self, peer: Atom, outcome: Outcome, now: int) -> list[Action]:
        suspicion = self.suspects.pop(peer, None)
        if suspicion is None:
            return []
        if outcome == "down":
            self._declared_down.pop(peer, None)
            self._declared_down[peer] = now
            if len(self._declared_down) > _MAX_TRACKED_NODES:
                del self._declared_down[next(iter(self._declared_down))]
        return [Judge(peer, outcome, now - suspicion.began, len(suspicion.confirmed))]

    def _add_remote_suspicion(self, peer: Atom, by: Atom, now: int) -> None:
        reporters = self._remote_suspicions.setdefault(peer, {})
        reporters.pop(by, None)
        reporters[by] = now
        if len(reporters) > max(self.config.confirmations, 1):
            del reporters[next(iter(reporters))]
        if len(self._remote_suspicions) > _MAX_TRACKED_NODES:
            del self._remote_suspicions[next(iter(self._remote_suspicions))]
