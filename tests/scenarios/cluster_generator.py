# SPDX-License-Identifier: Apache-2.0
"""Generates cluster scenarios.

Most defects need several conditions at once, which uniformly random steps rarely combine. Each
scenario therefore mixes one workload with few kinds of fault (swarm testing), repeats its own
choice of options, and mostly involves the same two nodes. Small limits replace long runs.
"""

from tests.scenarios.scenario import Scenario, Step, draw_options, draw_subset

# There are only a few delays, so that steps often coincide with timers and with each other.
DELAYS_S = [0, 0.01, 0.02, 0.05, 0.1, 0.5, 1, 1, 3]
WORKLOADS = {
    "backpressure": ["send", "send", "send", "pause", "flush"],
    "bulk": ["send", "pause"],
    "redelivery": ["send", "send", "send", "pause", "restart"],
    "causal": ["send", "send", "chain", "chain", "delay", "restart"],
    "unacknowledged": ["send", "send", "broadcast", "reset"],
    "calls": ["call", "call", "monitor", "restart"],
    "monitors": ["monitor", "monitor", "reset"],
    "mixed": ["send", "send", "chain", "broadcast", "call", "monitor", "pause", "flush"],
}
FAULTS = [*["restart", "reset"] * 3, "delay", "partition", "reopen", "leave", "remove", "stall"]
OPTIONS = {
    "send": {
        "count": [3, 3, 10, 10, 40],
        "size": [1000, 20_000, 70_000],
        "inbox": ["logs"],
        "channel": ["data"],
        "partition_key": [None, 2],
        "bursts": [3, 15],
        "scatter": [True],
    },
    "chain": {"channel": ["data"], "partition_key": [2], "inbox": ["logs"]},
    "broadcast": {"count": [3, 20], "size": [20_000]},
    "call": {"count": [3, 12], "takes": [0.5, 8], "channel": ["data"], "request": [True]},
    "monitor": {"inbox": ["logs", None]},
    "flush": {"timeout": [0.5]},
    "pause": {"inbox": ["logs", "news"], "seconds": [0.5, 8], "after": [1, 5, 15]},
    "reopen": {"inbox": ["logs"], "seconds": [0, 5]},
    "restart": {
        "how": ["kill", "kill", "power"],
        "seconds": [0, 4, 12],
        "move": [True],
        "blocking": [True],
    },
    "leave": {"seconds": [0, 5], "timeout": [0.5], "blocking": [True]},
    "remove": {"seconds": [0, 5], "timeout": [0.5]},
    "reset": {"only": range(4), "dialed_by": ["node", "peer"], "end": ["client", "server"]},
    "delay": {"seconds": [0.3, 3, 12]},
    "partition": {"seconds": [0.3, 3, 12]},
    "stall": {"seconds": [2]},
}
"""The values of each action's options, other than their defaults."""
RARE_SEND_OPTIONS = {"timeout": [0.5], "cancel_after": DELAYS_S, "ack": [False], "causal": ["chat"]}


def generate(rng):
    workload = rng.choice(list(WORKLOADS))
    settings = generate_settings(rng, workload)
    names = "abcd"[: settings["nodes"]]
    actions = WORKLOADS[workload] + rng.sample(FAULTS, rng.choice([0, 1, 1, 2, 2, 3]))
    habits = {action: draw_options(rng, 0.4, **OPTIONS[action]) for action in actions}
    rare_options = {
        name: RARE_SEND_OPTIONS[name] for name in draw_subset(rng, [*RARE_SEND_OPTIONS])
    }
    spread = 0.8 if workload == "causal" else rng.choice([0, 0.2, 0.8])
    steps = []
    for action in rng.choices(actions, k=rng.randint(3, 6 if workload == "bulk" else 16)):
        options = draw_options(rng, 0.5, wait=DELAYS_S) | draw_options(rng, 0.2, turns=range(1, 6))
        options |= habits[action] if rng.random() < 0.7 else {}
        options |= draw_options(rng, 0.25, **OPTIONS[action])
        if action == "reset":  # a complete reset cleans up more than a partial one
            options |= draw_options(rng, 0.5, dialed_by=["node", "peer"])
        if action == "pause":  # in the middle of a transfer
            options |= draw_options(rng, 0.4, after=OPTIONS["pause"]["after"])
        if action == "chain":
            options["path"] = "".join(rng.sample(names, len(names)))
        elif action != "stall" and rng.random() < spread:
            options["node"], peer = rng.sample(names, 2)
            if action in {"send", "call", "monitor", "remove", "reset", "delay"}:
                options["peer"] = peer
        if action == "send":
            options |= generate_send_mode(rng, workload, rare_options)
            if options.get("bursts") == 15:  # keeps the scenario cheap
                options["count"] = min(options.get("count", 1), 3)
        steps.append(Step(action, **options))
    if rng.random() < 0.3:  # what the first round leaves behind often breaks the next one
        steps = steps[:6] * 3
    return Scenario(*steps, **settings)


def generate_send_mode(rng, workload, rare_options):
    match workload:
        case "causal":
            return {"causal": "chat"} | draw_options(rng, 0.2, **rare_options)
        case "bulk":
            return {"count": 30, "size": 20_000, "bursts": 1}
        case "unacknowledged":
            return {"ack": False} | draw_options(rng, 0.6, bursts=[15], scatter=[True])
        case "mixed":
            return draw_options(rng, 0.4, **rare_options)
        case _:
            return draw_options(rng, 0.6, count=OPTIONS["send"]["count"])


def generate_settings(rng, workload):
    # The cost of a scenario grows with its connections, and most defects only need two nodes.
    sizes = {"causal": [2, 2, 3, 3, 3, 4], "mixed": [2, 3]}.get(workload, [2, 2, 2, 2, 2, 3])
    settings = {"nodes": rng.choice(sizes), "seed": rng.randrange(100)}
    settings |= draw_options(rng, 0.7, capacity=[1, 2, 4, 20])
    settings |= draw_options(
        rng,
        0.35,
        manager=["HyParView", "Static"],
        latency=[0.002, 0.03],
        work=[0.01],
        unsent=[2048],
        retransmit_burst=[2],
        incoming_streams=[10],
        held=[2, 4],
    )
    return settings | draw_options(
        rng,
        0.1,
        window_messages=[8, 64],
        overflow=["drop_old", "drop_new"],
        tick=[0.01],
        detection=[True],
        secret=["sixteen bytes or more"],
        trace=[True],
    )
