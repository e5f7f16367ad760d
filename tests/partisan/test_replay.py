# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.partisan import replay
from tests.partisan.recording import Record

DATA = Path(__file__).parents[1] / "data" / "partisan"
FULL_MESH = [
    "compressed_channel",
    "forward_acked",
    "forward_plain",
    "forward_retransmit",
    "gossip_periodic",
    "join2",
    "leave_other",
    "leave_self",
    "rpc_monitor",
    # Three nodes each. The terms are printed in heliograph's format.
    "full_mesh/forward_mixed",
    "full_mesh/join_again",
    "full_mesh/join_through_second",
    "full_mesh/leave_two",
    "full_mesh/leave_with_gossip",
]
OVERLAYS = ["causal", "client_server", "monotonic", "plumtree", "scamp_v1", "transitive_relay"]


# Recorded from Erlang nodes. In order: no subscription is kept; some are kept, which duplicates a
# peer; applications call and broadcast; a node restarts; a node leaves; all join concurrently.
SCAMP = [
    "scamp_v2",
    "scamp_v2_kept",
    "scamp_v2_calls",
    "scamp_v2_restarted",
    "scamp_v2_left",
    "scamp_v2_four",
    "scamp_v1_left",
]


@pytest.mark.slow
@pytest.mark.parametrize("name", [*FULL_MESH, *OVERLAYS, *SCAMP, "hyparview"])
def test_node_sends_the_recorded_frames_in_every_role(name: str) -> None:
    outcomes = replay.replay(replay.load(DATA / f"{name}.jsonl"))

    assert outcomes
    assert [outcome for outcome in outcomes if outcome.error is not None] == []


@pytest.mark.slow
@pytest.mark.parametrize("name", [*FULL_MESH[:9], *OVERLAYS, *SCAMP[:3]])
def test_every_mutated_recording_fails(name: str) -> None:
    count, passed = replay.self_test(DATA / f"{name}.jsonl")

    assert count > 0
    assert passed == []


@pytest.mark.slow
def test_mutated_hyparview_recording_fails() -> None:
    # Only a sample of the mutations is replayed, because there are several hundred frames.
    count, passed = replay.self_test(DATA / "hyparview.jsonl", every=23)

    assert count > 30
    assert passed == []


@pytest.mark.thorough
@pytest.mark.parametrize("name", SCAMP[3:])
def test_mutated_scamp_recording_with_churn_fails(name: str) -> None:
    count, passed = replay.self_test(DATA / f"{name}.jsonl", every=7)

    assert count > 30
    assert passed == []


def test_frames_caused_by_erlang_partisan_bugs_are_recognized(
    capsys: pytest.CaptureFixture[str],
) -> None:
    # n1 has a duplicate in its view, and pings that peer twice.
    assert replay.main([str(DATA / "scamp_v2_kept.jsonl")]) == 0
    printed = capsys.readouterr().out.splitlines()
    assert printed[0].endswith("as n1@127.0.0.1: 22 frames, and 12 caused by Erlang bugs")
    assert printed[1].endswith("as n2@127.0.0.1: 14 frames")


def _replace_line(line: int, *others: Record) -> list[Record]:
    """Return the recording with one line replaced by `others`."""
    records = replay.load(DATA / "scamp_v2_kept.jsonl")
    return [
        replacement
        for record in records
        for replacement in ([record] if record.line != line else others)
    ]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (14, "no earlier input"),  # a subscription is kept without a notification
        (25, "no earlier input"),  # a subscription is forwarded twice
        (31, "timer has just fired"),
        (34, "timer has just fired"),  # a duplicate peer is pinged three times
    ],
)
def test_extra_or_missing_frame_fails_the_replay(line: int, reason: str) -> None:
    [record] = [item for item in _replace_line(0) if item.line == line]
    changed = _replace_line(line) if line == 14 else _replace_line(line, record, record)

    assert reason in " ".join(item.error or "" for item in replay.replay(changed))


def test_keep_alive_pings_are_sent_and_answered_as_recorded(tmp_path: Path) -> None:
    lines = (DATA / "plumtree.jsonl").read_text().splitlines()
    pings = [line for line in lines if json.loads(line)["term"].startswith(("{ping,", "{pong,"))]
    conversation = tmp_path / "pings.jsonl"
    conversation.write_text("\n".join(pings))

    outcomes = replay.replay(replay.load(conversation))

    assert [outcome.error for outcome in outcomes] == [None, None, None]
    assert sum(outcome.frames for outcome in outcomes) == len(pings)


@pytest.mark.medium
def test_main_counts_passed_and_failed_recordings(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    good = DATA / "forward_acked.jsonl"
    bad = tmp_path / "bad.jsonl"
    bad.write_text("\n".join(good.read_text().splitlines()[1:2]))  # an unsolicited acknowledgment
    none = tmp_path / "none.jsonl"
    none.write_text("nothing")

    assert replay.main([str(good)]) == 0
    assert capsys.readouterr().out.endswith("1 conversations passed, 0 failed\n")
    assert replay.main([str(good), str(bad), str(none)]) == 1
    printed = capsys.readouterr().out
    assert "FAILED: line 1: no earlier input explains this frame" in printed
    assert printed.endswith("1 conversations passed, 2 failed\n")
    assert replay.main(["--self-test", str(good)]) == 0
