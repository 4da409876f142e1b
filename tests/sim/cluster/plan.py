"""Fault plans: a cluster shape and timed faults, generated from a seed, stored as JSON and shrunk on failure.

Each seed enables its own subset of faults (swarm testing: Groce and others, 2012), which reaches combinations that
a uniform mix would miss.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field, fields, replace
from random import Random
from typing import Any


@dataclass(frozen=True, slots=True)
class PlannedFault:
    """One fault to inject. Numbers are taken modulo the available targets, so any list is a valid plan."""

    at_ms: int
    kind: str
    node: int = 0
    other: int = 0
    """A second node, or a group."""
    for_ms: int = 0
    draw: int = 0
    """A random number that decides the fault's remaining details."""

    def __str__(self) -> str:
        names = [f"{one.name}={getattr(self, one.name)}" for one in fields(self)[2:] if getattr(self, one.name)]
        return f"{self.kind} {' '.join(names)}"


@dataclass(frozen=True, slots=True)
class Shape:
    """The cluster's configuration and workload. Times are in milliseconds and sizes in bytes."""

    nodes: int = 3
    voters: int = 3
    """Initial voters of each group, on the first nodes."""
    groups: int = 2
    clients: int = 3
    safety_ms: int = 6_000
    """Duration of the fault phase, after which all faults are healed."""
    think_ms: int = 120
    """A client's mean pause between two operations."""
    read_share: float = 0.2
    settle_share: float = 0.25
    keep_every: int = 7
    """Settle operations leave one in this many marks live."""
    payload_bytes: int = 300
    election_ms: int = 400
    beat_ms: int = 80
    append_bytes: int = 4_000
    window_messages: int = 16
    wal_file_bytes: int = 65_536
    segment_own_bytes: int = 8_192
    sector_bytes: int = 512
    sync_us: int = 300
    """Mean duration of one disk sync."""
    disk_bytes_per_s: int = 0
    """The bandwidth of a healthy disk. 0 means no cap."""
    delay_us: tuple[int, int] = (200, 2_000)
    crumbs: bool = False
    """Streams arrive in arbitrary pieces."""
    clock_rates: tuple[float, ...] = ()
    sleeps: bool = True
    partitions: int = 1
    """Partition count of the topic and the queue. This and the following fields apply to layers with brokers."""
    lease_ms: int = 1_000
    deadline_ms: int = 5_000
    """How long a client keeps retrying."""
    backlog_records: int | None = None
    """The queue's maximum backlog."""
    overflow: str = "refuse"
    """Overflow policy when the queue is full."""
    spares: int = 0
    """Machines that may join the `nodes` that bootstrap the cluster. This and the next fields apply to fleets."""
    replicas: int | None = None
    """Replica count of the topic and the queue. None uses the cluster's default."""
    racks: int = 0
    dead_after_ms: int = 300_000
    transactions: bool = False
    """Clients consume, process and publish in transactions. This and the following fields need brokers."""
    compaction: bool = False
    """Adds a compacted topic, which keeps the newest record of each key."""
    serving: bool = False
    """Adds a paused queue with consumer priorities or a single active consumer, and a shared subscription with
    seeks.
    """
    workload: str = ""
    """The only workload that clients run, from WORKLOADS. "" runs a mix."""
    search_ms: int | None = None
    """Timeout of a node's leader lookup. None uses the default, which outlasts the faults."""


@dataclass(frozen=True, slots=True)
class Plan:
    """Everything that a run depends on, besides the code."""

    seed: int
    layer: str
    shape: Shape
    faults: tuple[PlannedFault, ...] = field(default=())

    def to_json(self) -> str:
        """Serialise the plan as one line of JSON."""
        faults = [{key: value for key, value in asdict(fault).items() if value != 0} for fault in self.faults]
        return json.dumps({"seed": self.seed, "layer": self.layer, "shape": asdict(self.shape), "faults": faults})

    @classmethod
    def from_json(cls, text: str) -> Plan:
        """Parse the output of `to_json`."""
        found: dict[str, Any] = json.loads(text)
        shape: dict[str, Any] = {
            key: tuple(value) if isinstance(value, list) else value for key, value in found["shape"].items()
        }
        faults = tuple(PlannedFault(**{"at_ms": 0, **fault}) for fault in found["faults"])
        return cls(found["seed"], found["layer"], Shape(**shape), faults)


LAYERS = ("groups", "brokers", "fleets", "queues", "gateways", "zones", "planned")
"""The simulation layers."""
ALL = "all"
"""Selects a layer per seed, from all except zones and planned."""
TIERING = "tiering"
FAIRNESS = "fairness"
CREDIT = "credit"
RATES = "rates"
JOBS = "jobs"
ORDER = "order"
SINGLE_WORKLOADS = (TIERING, FAIRNESS, CREDIT, RATES, JOBS, ORDER)
"""Each stands for the gateways layer with only that workload."""
LONG_MS: Mapping[str, tuple[int, int]] = {
    "lossy": (300, 2_500),
    "slow links": (300, 1_500),
    "cut": (0, 0),
    "partition": (200, 2_500),
    "one way": (200, 2_500),
    "bridge": (300, 2_500),
    "pause": (20, 2_000),
    "kill": (10, 1_200),
    "power cut": (10, 1_200),
    "power cut everywhere": (10, 600),
    "sync error": (10, 800),
    "write error": (10, 800),
    "no space": (10, 800),
    "full disk": (200, 1_500),
    "slow disk": (200, 2_000),
    "hung disk": (600, 4_000),
    "clock rate": (200, 3_000),
    "wall jump": (0, 0),
    "rot": (50, 800),
    "lost write": (0, 0),
    "misdirected write": (0, 0),
    "old disk": (50, 600),
    "restored disk": (200, 800),
    "empty disk": (50, 600),
    "move": (0, 0),
    "grow": (0, 0),
    "shrink": (0, 0),
    "transfer": (0, 0),
    "burst": (0, 0),
    "client killed": (10, 1_500),
    "client paused": (20, 3_000),
    "client cut off": (200, 4_000),
    "join": (0, 0),
    "node dead": (0, 1_500),
    "machine lost": (100, 1_500),
    "drain": (0, 0),
    "activate": (0, 0),
    "remove": (0, 0),
    "more partitions": (0, 0),
    "other replicas": (0, 0),
    "outage": (5_200, 7_000),
    "paused leader": (1_500, 3_500),
    "unstable node": (3_000, 6_000),
    "isolated change": (1_500, 2_500),
}
"""The minimum and maximum duration of each fault kind."""
GROUP_KINDS = ("restored disk", "move", "grow", "shrink", "burst", "isolated change")
CLIENT_KINDS = ("client killed", "client paused", "client cut off")
FLEET_KINDS = (
    *("join", "node dead", "machine lost", "drain", "activate", "remove"),
    *("more partitions", "other replicas"),
)
"""Faults for a cluster whose nodes join and leave. Most are operator actions."""
STALE_KINDS = ("paused leader", "unstable node", "isolated change")
"""Faults that leave a node behind while it still has clients. They are added to STALE_SHARE of the plans."""
STALE_SHARE = 0.2
SLOW_HOST_KINDS = ("capped disk", "slow host link", "starved CPU")
"""Faults that cloud.py adds, in any layer."""
LOSSES = ("rot", "lost write", "misdirected write", "machine lost")
"""Faults that destroy synced data."""
ABSENT: Mapping[str, tuple[str, ...]] = {
    "groups": (*CLIENT_KINDS, *FLEET_KINDS, "paused leader", "unstable node", "outage"),
    "brokers": (*GROUP_KINDS, *FLEET_KINDS, "outage"),
    "fleets": (*GROUP_KINDS, "outage"),
    "queues": (*GROUP_KINDS, *FLEET_KINDS, "outage"),
    "gateways": (*GROUP_KINDS, *FLEET_KINDS, *CLIENT_KINDS, "rot", "lost write", "misdirected write"),
    "zones": (*GROUP_KINDS, *FLEET_KINDS, *CLIENT_KINDS, *LOSSES),
    "planned": tuple(LONG_MS),
}
"""By layer, the faults that do not apply to it."""
KINDS: Mapping[str, tuple[str, ...]] = {
    layer: tuple(kind for kind in LONG_MS if kind not in ABSENT[layer]) for layer in LAYERS
}
"""By layer, the faults that can be injected."""
THINNING = ("other replicas", "drain", "remove")
"""Faults that may leave a group with fewer than three voters."""
WRONG_DISKS = ("old disk", "empty disk")
"""Faults that start a machine with a disk for which the cluster must refuse it."""
LOSING_SHARE = 0.3
"""Fraction of fleet plans in which disks may lose synced data."""
DEPTH_SHARE = 0.25
"""Fraction of broker and fleet plans with transactions and, independently, with a compacted topic."""
SERVING_SHARE = 0.2
"""Fraction of broker plans with `Shape.serving`."""
WORKLOADS = ("delivery options", "leases", "transactions", "redrives", "serving", "compaction", "delivery options")
"""Workloads that seeds of the queues layer rotate through. Delivery options have the most rules, so two turns."""
GATEWAY_WORKLOADS = (
    "fanout",
    "ordered batches",
    "length limits",
    "visibility",
    "strings",
    "kafka groups",
    "redis groups",
    "merged publishes",
)
PLANNED_WORKLOADS = (
    "soft leases",
    "zero TTL",
    "single active consumer",
    "consumer priorities",
    "share group",
    "SQS",
    "Redis group",
    "transactions",
    "fair queue",
    "kept leases",
)
ZONE_WORKLOADS = (
    "pipelined publishes",
    "bounded publishes",
    "pipelined appends",
    "transaction protocol 1",
    "transaction protocol 2",
)
PAIR_LAYERS = ("brokers", "queues")
PAIR_EVERY = 7
"""In those layers, one seed in this many has a cluster of two nodes."""
ZONE_OUTAGE_SHARE = 0.3
"""Fraction of zone plans that keep the outages they drew. An outage doubles the cost of a run."""
OVERFLOWS = ("refuse", "block", "drop-oldest", "dead-letter")
_RARE = {"power cut everywhere": 0.4, "old disk": 0.4, "empty disk": 0.5, "rot": 0.7}
"""Reduced weights for faults that should be less frequent."""


def layer_of(layers: str, seed: int) -> str:
    """Return a seed's layer. With ALL, each layer with brokers gets one seed in ten, because they are slower."""
    if layers != ALL:
        return layers
    return {0: "brokers", 2: "queues", 5: "fleets", 7: "gateways"}.get((seed - seed // 10) % 10, "groups")


def draw(seed: int, layer: str = "groups", *, kinds: tuple[str, ...] | None = None) -> Plan:
    """Generate a seed's plan. `kinds` restricts it to those faults."""
    if layer in SINGLE_WORKLOADS:
        plan = draw(seed, "gateways", kinds=kinds)
        return replace(plan, shape=replace(plan.shape, workload=layer))
    random = Random(f"plan {layer} {seed}")
    if layer == "planned":
        return Plan(seed, layer, _planned_shape(random, seed), faults=())
    shape = _with_depth(_SHAPES[layer](random), layer, seed)
    if layer in PAIR_LAYERS and seed > 100 and seed % PAIR_EVERY == 0 and shape.nodes == 3:
        shape = replace(shape, nodes=2, voters=2, clock_rates=shape.clock_rates[:2])
    usual = [kind for kind in KINDS[layer] if kind not in STALE_KINDS]
    dealt = usual[seed % len(usual)]
    chosen = list(kinds if kinds is not None else usual)
    if kinds is None:
        chosen = [kind for kind in chosen if random.random() < 0.4] or ["kill", "partition"]
        if layer == "zones" and random.random() >= ZONE_OUTAGE_SHARE:
            chosen = [kind for kind in chosen if kind != "outage"]
        if layer == "fleets" and dealt in WRONG_DISKS:
            shape, chosen = _of_founders(shape, chosen)
        elif layer == "fleets" and (dealt in LOSSES or random.random() < LOSING_SHARE):
            shape, chosen = _losing(random, shape, chosen)
    faults = _faults(random, [kind for kind in chosen if kind not in FLEET_KINDS], shape, (0.5, 1, 1.5, 2.5))
    faults += _faults(random, [kind for kind in chosen if kind in FLEET_KINDS], shape, (0.5, 1))
    if kinds is None:
        faults += _dealt(random, dealt, shape.safety_ms, layer)
        share = 1 if shape.workload in ("final answers", "pipelined publishes") else STALE_SHARE
        added = [kind for kind in KINDS[layer] if kind in STALE_KINDS and random.random() < share]
        faults += [_fault(random, kind, random.randrange(200, shape.safety_ms)) for kind in added]
    ends_ms = [fault.at_ms + fault.for_ms for fault in faults if fault.kind == "outage"]
    ends_ms += [fault.at_ms + fault.for_ms + 200 for fault in faults if fault.kind in STALE_KINDS]
    shape = replace(shape, safety_ms=max([shape.safety_ms, *ends_ms]))
    return Plan(seed, layer, shape, tuple(sorted(faults, key=lambda fault: fault.at_ms)))


def _with_depth(shape: Shape, layer: str, seed: int) -> Shape:
    """Add workload options. They use a separate random stream, so the rest of the plan does not change."""
    if layer == "groups":
        return shape
    if layer == "zones":
        return replace(shape, workload=ZONE_WORKLOADS[seed % len(ZONE_WORKLOADS)])
    if layer == "gateways" and seed % 13 == 12:
        return replace(shape, workload="final answers")
    if layer == "gateways" and seed % 15 == 14:
        return replace(shape, workload="kafka transactions")
    if layer == "gateways" and seed % 29 == 28:
        return replace(shape, workload="pending starts")
    if layer == "gateways" and seed % 21 == 20:
        return replace(shape, workload="priority upgrade")
    if layer == "gateways" and seed % 17 == 16:
        return replace(shape, workload="rights")
    if layer == "gateways" and seed % 19 == 18:
        return replace(shape, workload="share groups")
    if layer == "gateways" and seed % 23 == 22:
        return replace(shape, workload="quotas")
    if layer == "gateways" and seed % 11 == 10:
        return replace(shape, workload="policies")
    if layer == "gateways" and seed % 31 == 30:
        return replace(shape, workload="dead letter targets")
    if layer == "gateways" and seed % 25 == 24:
        return replace(shape, workload="archives")
    if layer == "gateways" and seed % 37 == 36:
        return replace(shape, workload=TIERING)
    if layer == "gateways" and seed % 18 == 17:
        return replace(shape, workload="logins")
    if layer == "gateways" and seed % 41 == 40:
        return replace(shape, workload="scheduled moves")
    if layer == "gateways" and seed % 43 == 42:
        return replace(shape, workload=FAIRNESS)
    if layer == "gateways" and seed % 47 == 46:
        return replace(shape, workload="mirrors")
    if layer == "gateways" and seed % 53 == 52:
        return replace(shape, workload="placement")
    if layer == "gateways" and seed % 59 == 58:
        return replace(shape, workload=CREDIT)
    if layer == "gateways" and seed % 67 == 66:
        return replace(shape, workload=RATES)
    if layer == "gateways" and seed % 71 == 70:
        return replace(shape, workload=ORDER)
    if layer == "gateways" and seed > 50 and seed % 7 == 3:
        return replace(shape, workload=JOBS)
    if layer == "gateways" and seed > 100 and seed % 10 == 1:
        return replace(shape, workload="wide fanout" if seed % 20 == 1 else "temporary queues")
    if layer == "gateways":
        workload = "passwords" if seed % 9 == 8 else GATEWAY_WORKLOADS[seed % len(GATEWAY_WORKLOADS)]
        return replace(shape, workload=workload)
    if layer == "queues":
        workload = WORKLOADS[seed % len(WORKLOADS)]
        return replace(
            shape,
            workload=workload,
            transactions=workload == "transactions",
            compaction=workload == "compaction",
            serving=workload == "serving",
        )
    random = Random(f"depth {layer} {seed}")
    serving = layer == "brokers" and Random(f"serving {seed}").random() < SERVING_SHARE
    return replace(
        shape,
        transactions=random.random() < DEPTH_SHARE,
        compaction=random.random() < DEPTH_SHARE,
        serving=serving,
    )


def _losing(random: Random, shape: Shape, chosen: list[str]) -> tuple[Shape, list[str]]:
    """Adapt a fleet to disks that may lose data: every group has and keeps three voters."""
    nodes = max(shape.nodes, 3)
    left = [kind for kind in chosen if kind not in THINNING]
    return replace(shape, nodes=nodes, voters=nodes, replicas=None), [*left, *random.sample(LOSSES, 2)]


def _of_founders(shape: Shape, chosen: list[str]) -> tuple[Shape, list[str]]:
    """Adapt a fleet so that a wrong disk is detectable: all machines have met, and none has lost data."""
    nodes = shape.nodes + shape.spares
    left = [kind for kind in chosen if kind not in (*LOSSES, *THINNING)]
    return replace(shape, nodes=nodes, voters=nodes, spares=0, replicas=None), left


def _faults(random: Random, kinds: list[str], shape: Shape, per_s: tuple[float, ...]) -> list[PlannedFault]:
    if not kinds:
        return []
    weights = [random.uniform(0.2, 1.0) * _RARE.get(kind, 1.0) for kind in kinds]
    count = round(shape.safety_ms / 1_000 * random.choice(per_s))
    chosen = random.choices(kinds, weights, k=count)
    return [_fault(random, kind, random.randrange(200, shape.safety_ms)) for kind in chosen]


def _fault(random: Random, kind: str, at_ms: int) -> PlannedFault:
    least, longest = LONG_MS[kind]
    return PlannedFault(
        at_ms=at_ms,
        kind=kind,
        node=random.randrange(60),
        other=random.randrange(60),
        for_ms=random.randrange(least, longest + 1),
        draw=random.getrandbits(30),
    )


def _dealt(random: Random, kind: str, safety_ms: int, layer: str) -> list[PlannedFault]:
    """Return a seed's guaranteed fault with its prerequisites. Seeds rotate kinds, so a batch covers them all."""
    fault = _fault(random, kind, random.randrange(safety_ms // 2, safety_ms))
    if kind in ("rot", "restored disk"):  # these often find no data that is safe to destroy
        return [fault, *(_fault(random, kind, random.randrange(safety_ms // 2, safety_ms)) for _ in range(3))]
    if kind == "old disk":  # needs earlier incarnations
        kills = [(safety_ms // 6, 20), (safety_ms // 3, 20)]
        killed = [replace(fault, kind="kill", at_ms=at, for_ms=long, draw=0) for at, long in kills]
        return [*killed, replace(fault, at_ms=safety_ms * 2 // 3)]
    if layer == "fleets" and kind in ("lost write", "misdirected write"):  # only visible after a restart
        struck = [replace(fault, at_ms=fault.at_ms + 150 * number) for number in range(3)]
        return [*struck, replace(fault, kind="kill", at_ms=fault.at_ms + 500, for_ms=50, draw=0)]
    if kind == "activate":  # needs a drained node
        return [replace(fault, kind="drain", at_ms=safety_ms // 4), fault]
    return [fault]


def _shape(random: Random) -> Shape:
    nodes, voters = random.choice(((3, 3), (3, 3), (3, 3), (4, 3), (4, 3), (5, 5), (3, 1), (2, 1)))
    election_ms = random.choice((250, 400, 400, 750))
    drift = random.choice((0.0, 0.0, 0.02, 0.1))
    return Shape(
        nodes=nodes,
        voters=voters,
        groups=random.choice((1, 1, 2, 3)) if nodes < 5 else 1,
        clients=random.randrange(2, 5),
        safety_ms=random.choice((2_500, 3_500, 5_000, 7_000)),
        think_ms=random.choice((60, 120, 250)),
        read_share=random.choice((0.1, 0.3)),
        settle_share=random.choice((0.1, 0.3)),
        keep_every=random.choice((3, 10, 1_000)),
        payload_bytes=random.choice((50, 300, 2_000)),
        election_ms=election_ms,
        beat_ms=election_ms // random.choice((4, 5)),
        append_bytes=random.choice((500, 4_000, 100_000)),
        window_messages=random.choice((1, 4, 64)),
        wal_file_bytes=random.choice((32_768, 65_536, 131_072)),
        segment_own_bytes=random.choice((4_096, 16_384, 1 << 20)),
        sector_bytes=random.choice((512, 4_096)),
        sync_us=random.choice((100, 300, 3_000)),
        delay_us=random.choice(((100, 500), (200, 2_000), (500, 10_000))),
        crumbs=random.random() < 0.15,
        clock_rates=tuple(round(1 + random.uniform(-drift, drift), 4) for _ in range(nodes)),
        sleeps=random.random() < 0.8,
    )


def _broker_shape(random: Random) -> Shape:
    nodes = random.choice((3, 3, 3, 3, 3, 5, 1))
    return replace(
        _shape(random),
        nodes=nodes,
        voters=nodes,
        clients=random.choice((2, 3)),
        safety_ms=random.choice((4_000, 6_000, 8_000)),
        clock_rates=tuple(round(1 + random.choice((0.0, 0.0, 0.02, -0.02)), 4) for _ in range(nodes)),
        partitions=random.choice((1, 2)),
        lease_ms=random.choice((500, 1_500, 4_000)),
        deadline_ms=random.choice((1_000, 3_000, 10_000)),
        backlog_records=random.choice((None, None, 30)),
    )


def _fleet_shape(random: Random) -> Shape:
    nodes, spares = random.choice(((1, 2), (1, 3), (2, 1), (3, 1), (3, 1), (3, 2), (4, 1)))
    return replace(
        _broker_shape(random),
        nodes=nodes,
        voters=nodes,
        spares=spares,
        clients=2,
        safety_ms=random.choice((4_000, 6_000, 8_000)),
        election_ms=random.choice((250, 400)),
        beat_ms=80,
        clock_rates=tuple(round(1 + random.choice((0.0, 0.0, 0.02, -0.02)), 4) for _ in range(nodes + spares)),
        replicas=random.choice((None, None, None, 3, 2)),
        racks=random.choice((0, 0, 2, 3)),
        dead_after_ms=random.choice((800, 1_500, 3_000)),
        overflow=random.choice(OVERFLOWS),
        backlog_records=random.choice((None, 30, 30)),
    )


def _queue_shape(random: Random) -> Shape:
    """Three brokers with cheap Raft and storage settings. Other layers cover the settings that cost more steps."""
    election_ms = random.choice((300, 400))
    return replace(
        _broker_shape(random),
        nodes=3,
        voters=3,
        clients=2,
        safety_ms=random.choice((2_500, 3_000, 4_000)),
        think_ms=random.choice((120, 250)),
        payload_bytes=random.choice((50, 300)),
        election_ms=election_ms,
        beat_ms=election_ms // 3,
        wal_file_bytes=random.choice((65_536, 131_072, 262_144)),
        crumbs=False,
        sleeps=True,
        lease_ms=random.choice((500, 1_000)),
        overflow=random.choice(OVERFLOWS),
        backlog_records=random.choice((None, 15)),
        search_ms=random.choice((None, 100)),
    )


def _zone_shape(random: Random) -> Shape:
    """Commits take long enough for batches to overlap. With four nodes, one has no replica of a partition."""
    nodes = random.choice((3, 3, 3, 3, 4))
    return replace(
        _queue_shape(random),
        nodes=nodes,
        voters=nodes,
        racks=3,
        think_ms=random.choice((300, 500)),
        clients=0,
        search_ms=None,
        safety_ms=random.choice((2_500, 3_500, 4_500)),
        clock_rates=tuple(random.choice((1.0, 1.0, 1.02, 0.98)) for _ in range(nodes)),
        delay_us=random.choice(((600, 900), (1_000, 5_000), (8_000, 12_000))),
        sync_us=random.choice((2_000, 2_000, 6_000)),
    )


def _planned_shape(random: Random, seed: int) -> Shape:
    return replace(
        _zone_shape(random),
        nodes=4,
        voters=4,
        spares=1,
        think_ms=random.choice((120, 250)),
        safety_ms=4_000,
        clock_rates=(),
        election_ms=750,
        beat_ms=100,
        workload=PLANNED_WORKLOADS[seed % len(PLANNED_WORKLOADS)],
    )


_SHAPES: Mapping[str, Callable[[Random], Shape]] = {
    "groups": _shape,
    "brokers": _broker_shape,
    "fleets": _fleet_shape,
    "queues": _queue_shape,
    "gateways": lambda random: replace(_queue_shape(random), clients=0, search_ms=None),
    "zones": _zone_shape,
}


def shrink(plan: Plan, fails: Callable[[Plan], bool], tries: int = 150) -> Plan:
    """Return a smaller plan that still fails. Removes ever shorter runs of faults (ddmin), then simplifies the
    rest.
    """

    def attempt(smaller: Plan) -> bool:
        nonlocal plan, tries
        if tries <= 0 or smaller == plan:
            return False
        tries -= 1
        if fails(smaller):
            plan = smaller
            return True
        return False

    size = len(plan.faults)
    while size:
        at, before = 0, len(plan.faults)
        while at < len(plan.faults):
            if not attempt(replace(plan, faults=plan.faults[:at] + plan.faults[at + size :])):
                at += size
        if size > 1 or len(plan.faults) == before:  # removing later faults may make earlier ones redundant
            size //= 2
    last_ms = max((fault.at_ms + fault.for_ms for fault in plan.faults), default=0)
    attempt(replace(plan, shape=replace(plan.shape, safety_ms=min(last_ms + 200, plan.shape.safety_ms))))
    for simpler in (
        {"transactions": False},
        {"compaction": False},
        {"serving": False},
        {"groups": 1},
        {"clients": 1},
        {"clock_rates": ()},
        {"crumbs": False},
        {"sleeps": False},
        {"read_share": 0.0},
        {"settle_share": 0.0},
        {"delay_us": (100, 500)},
        {"disk_bytes_per_s": 0},
    ):
        attempt(replace(plan, shape=replace(plan.shape, **simpler)))
    for number, fault in enumerate(plan.faults):
        if fault.for_ms > 1:
            shorter = replace(fault, for_ms=fault.for_ms // 2)
            attempt(replace(plan, faults=(*plan.faults[:number], shorter, *plan.faults[number + 1 :])))
    return plan
