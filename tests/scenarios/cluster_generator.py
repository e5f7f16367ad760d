# SPDX-License-Identifier: Apache-2.0
"""Generates cluster scenarios.

Most defects need several conditions at once, which uniformly random steps rarely combine. Each
scenario therefore mixes one workload with few kinds of fault (swarm testing), repeats its own
choice of options, and mostly involves the same two nodes. Small limits replace long runs.
"""

from tests.scenarios.cluster_nodes import SUFFICIENT_MAX_PENDING
from tests.scenarios.scenario import Scenario, Step, draw_options

# There are only a few delays, so that steps often coincide with timers and with each other.
DELAYS_S = [0, 0.01, 0.02, 0.05, 0.1, 0.5, 1, 1, 3]
WORKLOADS = {
    "backpressure": ["send", "pause", "send", "send", "flush"],
    "bulk": ["pause", "send"],
    "bulk redelivery": ["pause", "send", "restart"],
    "redelivery": ["pause", "send", "send", "restart"],
    "overlay outages": ["pause", "send", "restart"],
    "causal": ["delay", "chain", "send", "restart", "chain", "send"],
    "unacknowledged": ["send", "reset", "send", "broadcast"],
    "calls": ["call", "restart", "call", "monitor"],
    "shutdowns": ["call", "restart", "call", "send", "call", "leave", "call"],
    "drains": ["pause", "send", "call", "broadcast", "restart", "call", "broadcast"],
    "retention": ["pause", "send", "send", "send", "restart"],
    "windows": ["pause", "send", "send"],
    "joins": ["restart", "send", "send"],
    "departures": ["pause", "send", "leave", "flush", "send", "remove", "flush"],
    "cancellations": ["delay", "call", "pause", "call", "call"],
    "subscriptions": ["broadcast", "pause", "broadcast", "restart", "broadcast"],
    "relays": ["cut", "broadcast", "broadcast"],
    "causal rejoins": ["delay", "chain", "leave", "send"],
    "monitors": ["monitor", "reset", "monitor"],
    "mixed": ["pause", "send", "chain", "broadcast", "call", "monitor", "send", "flush"],
}
OVERLAYS = ["HyParView", "Static"]
FAULTS = [
    *["restart", "reset"] * 3,
    *["delay", "partition", "cut", "reopen", "leave", "remove", "stall"],
]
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
    "broadcast": {"count": [3, 20], "size": [20_000], "bursts": [3]},
    "call": {
        "count": [3, 12],
        "takes": [0.5, 8],
        "channel": ["data"],
        "request": [True],
        "returns_none": [True],
        "cancel_after": [0.01, 0.5],
    },
    "monitor": {"inbox": ["logs", None]},
    "flush": {"timeout": [0.5]},
    "pause": {
        "inbox": ["logs", "news"],
        "seconds": [0.5, 8],
        "after": [1, 5, 15],
        "batch": [True],
    },
    "reopen": {"inbox": ["logs"], "seconds": [0, 5]},
    "restart": {
        "how": ["kill", "kill", "power", "leave", "drain"],
        "seconds": [0, 4, 12],
        "move": [True],
        "blocking": [True, "start"],
    },
    "replace": {
        "how": ["kill", "power", "exit", "drain"],
        "seconds": [0, 4],
        "surge": [True],
        "blocking": [True],
    },
    "leave": {"seconds": [0, 5], "timeout": [0.5, None], "blocking": [True]},
    "remove": {"seconds": [0, 5], "timeout": [0.5]},
    "reset": {"only": range(4), "dialed_by": ["node", "peer"], "end": ["client", "server"]},
    "delay": {"seconds": [0.3, 3, 12]},
    "partition": {"seconds": [0.3, 3, 12]},
    "cut": {"seconds": [1, 8]},
    "stall": {"seconds": [2]},
}
"""The values of each action's options, other than their defaults."""
FAVORED_OPTIONS = {
    "call": {"count": [12]},
    "monitor": {"wait": [0.05]},
    "pause": {"inbox": ["jobs"]},
    "reset": {"wait": [0.1]},
    "restart": {"wait": [0.1], "blocking": [True, "start"]},
}
"""Options that make steps interact, and are therefore drawn more often."""
WORKLOAD_OPTIONS = {
    # A node is busy while it shuts down.
    "shutdowns": {"call": {"takes": [0.5, 2, 4]}},
    "drains": {
        "broadcast": {"count": [10], "bursts": [3]},
        "call": {"takes": [0.5, 2, 4], "request": [True]},
        "pause": {"inbox": ["jobs", "news"]},
        "restart": {"how": ["drain", "drain", "exit", "leave"], "blocking": [False]},
    },
    # One inbox has a backlog beyond the send window, while the other may be read.
    "retention": {
        "pause": {"inbox": ["jobs"], "seconds": [8]},
        "send": {"count": [10, 20], "inbox": ["jobs", "logs"], "bursts": [1]},
        "restart": {"how": ["kill", "kill", "exit"], "wait": [2]},
    },
    "windows": {"pause": {"inbox": ["jobs"], "seconds": [3]}, "send": {"count": [10, 20]}},
    # A node sends while its channel's connections open one after another.
    "joins": {
        "restart": {"blocking": [True], "seconds": [0]},
        "send": {"channel": ["data"], "partition_key": [1, 2]},
    },
    "departures": {
        "pause": {"inbox": ["jobs"], "seconds": [3]},
        "leave": {"timeout": [0.5], "wait": [0.1]},
        "remove": {"timeout": [0.5], "wait": [0.1]},
    },
    # Callers give up while their work is held up in the network or in an inbox.
    "cancellations": {
        "delay": {"seconds": [1, 3]},
        "pause": {"inbox": ["jobs"], "batch": [True]},
        "call": {
            "timeout": [0.5, 0.5, 5],
            "cancel_after": [None, 0.1],
            "request": [True, True, False],
            "takes": [0],
        },
    },
    "subscriptions": {
        "broadcast": {"count": [3, 20]},
        "pause": {"inbox": ["news"]},
        "restart": {"how": ["exit", "drain", "leave"], "wait": [0.1, 1]},
    },
    "relays": {"broadcast": {"size": [0], "wait": [0.1, 0.5]}},
    # `b` leaves and rejoins while `c` holds its message back for a predecessor.
    "causal rejoins": {
        "delay": {"peer": ["c"], "seconds": [3]},
        "chain": {"path": ["abc"], "wait": [0]},
        "leave": {"blocking": [True], "seconds": [0], "wait": [0]},
        "send": {"node": ["b"], "peer": ["c"], "wait": [0, 0.1]},
    },
}
"""The options that a workload's steps usually have."""
SEQUENCES = {"retention", "windows", "cancellations", "relays", "causal rejoins"}
"""Workloads whose checks need their steps in order, on the default nodes, before other faults."""
NODE_COUNTS = {"causal": [2, 2, 3, 3, 3, 4], "causal rejoins": [3], "mixed": [2, 3], "relays": [3]}
ACTIONS_WITH_PEER = {"send", "call", "monitor", "remove", "reset", "delay", "cut"}
RARE_SEND_OPTIONS = {"timeout": [0.5], "cancel_after": DELAYS_S, "ack": [False], "causal": ["chat"]}


def generate(rng):
    if rng.random() < 0.01:  # it costs as much as ten others
        return generate_causal_burst(rng)
    workload = rng.choice(list(WORKLOADS))
    settings = generate_settings(rng, workload)
    names = "abcd"[: settings["nodes"]]
    opening = WORKLOADS[workload] if workload in SEQUENCES and rng.random() < 0.7 else []
    actions = generate_actions(rng, workload)
    if opening:
        actions = opening + actions[: rng.randint(0, 4)]
    variety = rng.choice([0.05, 0.15, 0.4])  # an option can also mask a defect
    habits = {action: draw_options(rng, variety, **OPTIONS[action]) for action in actions}
    spread = 0.8 if workload == "causal" else rng.choice([0, 0, 0.2, 0.8])
    steps = []
    for action in actions:
        options = generate_options(rng, workload, action, habits[action], variety)
        if action == "chain":
            options.setdefault("path", "".join(rng.sample(names, len(names))))
        elif action != "stall" and len(steps) >= len(opening) and rng.random() < spread:
            options["node"], peer = rng.sample(names, 2)
            if action in ACTIONS_WITH_PEER:
                options["peer"] = peer
        follows_rejoin = steps and "blocking" in steps[-1].options
        if follows_rejoin and action in ACTIONS_WITH_PEER and rng.random() < 0.7:
            # The node acts immediately, while its connections are still opening.
            node = steps[-1].options.get("node", "b")
            options |= {"node": node, "peer": rng.choice(names.replace(node, "")), "wait": 0}
        steps.append(Step(action, **options))
    if rng.random() < 0.25:  # what the first round leaves behind often breaks the next one
        steps = steps[:4] * 3
    if not set(actions).isdisjoint(FAULTS):
        # A stream must stay in the table until its refusal arrives, which a fault can delay.
        settings.pop("incoming_streams", None)
    if "manager" not in settings and rng.random() < 0.35:
        steps[len(opening) :] = add_replacements(rng, steps[len(opening) :], names)
        settings.pop("incoming_streams", None)
    return Scenario(*steps, **settings)


def generate_causal_burst(rng):
    """Return a scenario in which more messages await one predecessor than `c` may hold back."""
    options = draw_options(rng, 0.3, channel=["data"], inbox=["logs"])
    settings = draw_options(rng, 0.3, manager=OVERLAYS, latency=[0.002], capacity=[20])
    return Scenario(
        Step("delay", peer="c", seconds=3),
        Step("chain", path="abc"),
        Step(
            "send", node="b", peer="c", causal="chat", count=SUFFICIENT_MAX_PENDING + 20, **options
        ),
        nodes=3,
        max_pending=SUFFICIENT_MAX_PENDING,
        **settings,
    )


def add_replacements(rng, steps, names):
    """Return the steps with a few in between that replace a node under a new name."""
    steps = list(steps)
    for _ in range(rng.choice([1, 1, 2, 4])):
        options = draw_options(rng, 0.5, wait=DELAYS_S, node=names, **OPTIONS["replace"])
        steps.insert(rng.randint(0, len(steps)), Step("replace", **options))
    return steps


def generate_actions(rng, workload):
    """Return the workload's actions with some faults, either in their own order or in any."""
    faults = rng.sample(FAULTS, rng.choice([0, 0, 1, 1, 2, 3]))
    if rng.random() < 0.4:
        return rng.choices(WORKLOADS[workload] + faults, k=rng.randint(3, 14))
    actions = WORKLOADS[workload] * rng.randint(1, 2)
    for fault in faults:
        actions.insert(rng.randint(0, len(actions)), fault)
    return actions


def generate_options(rng, workload, action, habits, variety):
    options = draw_options(rng, 0.5, wait=DELAYS_S) | draw_options(rng, 0.2, turns=range(1, 6))
    if rng.random() < 0.7:
        options |= habits
    options |= draw_options(rng, variety, **OPTIONS[action])
    options |= draw_options(rng, 0.5, **FAVORED_OPTIONS.get(action, {}))
    if action == "reset":  # a complete reset cleans up more than a partial one
        options |= draw_options(rng, 0.8, dialed_by=["node", "peer"])
        options |= draw_options(rng, 0.3, only=OPTIONS["reset"]["only"])
    options |= draw_options(rng, 0.8, **WORKLOAD_OPTIONS.get(workload, {}).get(action, {}))
    if action == "send":
        options |= generate_send_mode(rng, workload)
        if options.get("bursts") == 15:  # keeps the scenario cheap
            options["count"] = min(options.get("count", 1), 3)
    return options


def generate_send_mode(rng, workload):
    match workload:
        case "retention" | "windows":
            return {}
        case "joins":
            return {"ack": False, "count": 1, "bursts": 30, "interval": 0.004}
        case "causal rejoins":
            return {"causal": "chat"}
        case "causal":
            return (
                {"causal": "chat"}
                | draw_options(rng, 0.4, count=[3, 10], scatter=[True])
                | draw_options(rng, 0.1, **RARE_SEND_OPTIONS)
            )
        case "bulk" | "bulk redelivery":
            return {"count": 30, "size": 20_000, "bursts": 1}
        case "unacknowledged":
            return {"ack": False} | draw_options(rng, 0.6, bursts=[15], scatter=[True])
        case "mixed":
            return draw_options(rng, 0.2, **RARE_SEND_OPTIONS)
        case "backpressure":
            return draw_options(rng, 0.6, count=[3, 10, 40], bursts=[3, 15])
        case _:
            return draw_options(rng, 0.6, count=OPTIONS["send"]["count"])


def generate_settings(rng, workload):
    # The cost of a scenario grows with its connections, and most defects only need two nodes.
    sizes = NODE_COUNTS.get(workload, [2, 2, 2, 2, 2, 3])
    settings = {"nodes": rng.choice(sizes), "seed": rng.randrange(100)}
    settings |= draw_options(rng, 0.7, capacity=[1, 2, 4, 20])
    settings |= draw_options(
        rng,
        0.35,
        manager=OVERLAYS,
        latency=[0.002, 0.03],
        work=[0.01],
        send_buffer=[2048],
        retransmit_burst=[2],
        incoming_streams=[10],
        max_pending=[2, 4],
    )
    if workload == "overlay outages":
        settings["manager"] = rng.choice(OVERLAYS)
    settings |= draw_options(
        rng,
        0.1,
        window_messages=[8, 64],
        overflow=["drop_old", "drop_new"],
        tick=[0.01],
        detection=[True],
        secret=["sixteen bytes or more"],
        trace=[True],
        displace=[True],
    )
    match workload:
        case "retention" | "windows":
            settings |= rng.choice([{"window_messages": 4}, {"window_bytes": 1000}])
            settings["capacity"] = rng.choice([20, 1000, 1000])
        case "joins":
            settings["latency"] = 0.03
        case "relays":
            for name in ("manager", "capacity", "send_buffer"):
                settings.pop(name, None)
    return settings
