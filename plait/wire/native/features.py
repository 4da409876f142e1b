"""Versions, feature flags and limits of the native protocol.

A client states its options in HELLO, its first request. The broker lists its features in the response. Names in
capitals are requests (see requests/), and names in backticks are their fields.
"""

VERSION_MIN = 1
"""Oldest supported protocol version."""
VERSION_MAX = 1
"""Newest supported protocol version."""

OPTION_LEADERS = "leaders"
"""HELLO option: the client accepts leader hints in PUBLISH responses."""
OPTION_HEARTBEAT = "heartbeat"
"""HELLO option: the client sends heartbeats within the `heartbeat_timeout_ms` that the broker advertises."""
OPTION_PENDING = "pending"
"""HELLO option: POSITION may answer with a negative offset, which encodes a start that is not yet resolved."""
OPTION_ENTRY = "entry"
"""HELLO option of a direct connection to a leader: the node of the client's main connection."""
OPTION_RACK = "rack"
"""HELLO option: the client's rack. A broker in another rack then suggests a nearer one."""

FEATURES_OF_0_5 = (
    *("seen", "pinned", "nearest", "wait", "seek", "id", "pages", "error", "flow", "end_poll", "receive"),
    *("available", "definitions", "attempt", "identity", "cuts", "sha512", "declarations", "mirror", "compare"),
)
"""The broker features that the SDK requires. docs/reference/native-protocol.md says what each one enables."""
FEATURE_LAG = "lag"
"""Broker feature: LAG."""
FEATURE_POSTPONE = "postpone"
"""Broker feature: the action "release" honours `span_ms`, or is refused below feature level 11."""
FEATURE_WORKERS = "workers"
"""Broker feature: CHANGE_IF, CHANGE_PREFETCH, NAME_CLIENT, CONSUMERS, and `isolates` with its SETTLE actions."""
ISOLATION_CRASHES_MIN = 2
"""A consumer with the option `isolates` runs a message alone after this many crashes.

After one, such as a kill during a deploy, its messages are delivered and run as usual.
"""
FEATURE_KEEP = "keep"
"""Broker feature: KEEP_LEASES, ADOPT_LEASES, and the options `keep` and `throttled` of CONSUME."""
FEATURE_JOBS = "jobs"
"""Broker feature: SETTLE_JOBS, JOB, JOBS and CHANGE_JOB, and the actions "renew" and "progress" of SETTLE."""
BROKER_FEATURES = (*FEATURES_OF_0_5, FEATURE_LAG, FEATURE_POSTPONE, FEATURE_WORKERS, FEATURE_KEEP, FEATURE_JOBS)
"""What the broker advertises, at any feature level."""

ATTEMPT_BITS = 32
"""The low bits of an `attempt` count a client's BEGIN_TRANSACTION requests. The others identify the client."""
SETTLE_RANGES_MAX = 2000
"""Maximum offset ranges per SETTLE (ack or nack) request, so that its fields fit in 64 KiB."""
TAKE_RANGES_MAX = 200
"""Maximum offset ranges per transactional ack request. They are applied atomically, blocking other requests."""
CLAIM_RANGES_MAX = 200
"""Maximum offset ranges per CLAIM request, which takes over other consumers' leases in one step."""
POSITIONS_MAX = 3000
"""Maximum offsets per COMMIT request, so that its fields fit in 64 KiB."""
PRIORITY_MAX = (1 << 31) - 1
"""The highest consumer priority. The lowest is its negative."""
JOIN_TOPICS_MAX = 100
