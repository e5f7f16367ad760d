# SPDX-License-Identifier: Apache-2.0
"""Renamed classes and functions behave as before under their former names."""

from __future__ import annotations

from random import Random

import pytest
from heliograph.partisan.protocol.detecting import Detecting, Surroundings
from heliograph.partisan.protocol.detection import DetectionConfig
from heliograph.partisan.protocol.identity import is_apart, may_refuse

from heliograph.partisan.protocol import ProtocolConfig, new_identity
from heliograph.partisan.protocol.effects import Effect, Parted, PeerDrained
from heliograph.partisan.wire import Atom

PEER = Atom("n2@127.0.0.1")


def test_parted_matches_the_effect_that_the_driver_emits() -> None:
    effect: Effect = PeerDrained(PEER)

    assert type(effect) is Parted
    assert effect == Parted(peer=PEER)
    match effect:
        case Parted(peer):
            assert peer == PEER
        case _:
            pytest.fail("the class pattern did not match")


@pytest.mark.parametrize("apart", [False, True])
def test_is_apart_detects_a_per_name_stream(apart: bool) -> None:
    number = new_identity(Random(0).randbytes).stream(1, apart=apart) + 7

    assert is_apart(number=number) is apart


def test_may_refuse_is_true_only_for_senders_that_retry() -> None:
    heliograph_number = new_identity(Random(0).randbytes).stream(1) + 7
    erlang_number = 7

    assert may_refuse(number=heliograph_number) is True
    assert may_refuse(number=erlang_number) is False


def test_surroundings_subclass_hosts_a_failure_detector() -> None:
    class FullMesh(Surroundings):
        name = Atom("n1@127.0.0.1")
        config = ProtocolConfig()

        @property
        def whole(self) -> bool:
            return True

    detecting = Detecting(mesh=FullMesh(), config=DetectionConfig())

    assert detecting.witnesses is None  # only a partial view needs witnesses
    (timer,) = detecting.start(now=0)
    assert [effect.key for effect in detecting.stop()] == [timer.key]
