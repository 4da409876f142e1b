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
FEATURE_FLOW = "flow"
"""Broker feature: a consumer can pause and resume delivery with FLOW."""
FEATURE_END_POLL = "end_poll"
"""Broker feature: END_POLL ends a long poll that the client no longer needs."""
FEATURE_NEAREST = "nearest"
"""Broker feature: FETCH can read from a follower (`nearest`)."""
FEATURE_WAIT = "wait"
"""Broker feature: PUBLISH can limit its wait under backpressure (`wait_ms`)."""
FEATURE_SEEN = "seen"
"""Broker feature: prefetched but unread messages do not count as delivered (CANCEL `seen`, CONSUME `probe`)."""
FEATURE_SEEK = "seek"
"""Broker feature: readers can watch for offset resets (POSITION), and commits from before a reset are rejected."""
FEATURE_RECEIVE = "receive"
"""Broker feature: RECEIVE leases messages without a consumer."""
FEATURE_PAGES = "pages"
"""Broker feature: LIST can return one page at a time (`after_id`)."""
FEATURE_ATTEMPT = "attempt"
"""Broker feature: BEGIN_TRANSACTION can number its `attempt`, so that a delayed one is harmless."""
FEATURE_AVAILABLE = "available"
"""Broker feature: DESCRIBE_AVAILABLE and SUBSCRIPTIONS_AVAILABLE leave out partitions that have no leader."""
FEATURE_DEFINITIONS = "definitions"
"""Broker feature: the requests in requests/definitions.py, and FORCE_DELETE_NAMESPACE."""
FEATURE_IDENTITY = "identity"
"""Broker feature: tokens, issuers, password rotation, DISCONNECT_USER, and hashes with and without SASLprep."""
FEATURE_CUTS = "cuts"
"""Broker feature: the BACKUP request, which reads a consistent snapshot (a "cut") of the cluster."""
FEATURE_SHA_512 = "sha512"
"""Broker feature: a request that sets a password can have a SCRAM-SHA-512 hash beside the SCRAM-SHA-256 one."""
FEATURE_DECLARATIONS = "declarations"
"""Broker feature: NOTE_DECLARATION."""
FEATURE_MIRROR = "mirror"
"""Broker feature: MIRROR."""
FEATURE_COMPARE = "compare"
"""Broker feature: COMPARE and COMPARISON."""
FEATURE_LAG = "lag"
"""Broker feature: LAG."""
FEATURE_ID = "id"
"""Broker feature: DELETE and PURGE can check a `topic_id`, and DESCRIBE can use local statistics (`known`)."""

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
