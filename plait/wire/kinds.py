"""Request numbers, feature flags and limits of the native protocol. Numbers are never reused."""

HELLO = 1
PING = 5
CREATE = 10
DESCRIBE = 11
DELETE = 12
LIST = 13
STATUS = 14
RESIZE = 15
NODE = 16
SETTINGS = 17
CHANGE_SETTINGS = 18
PRODUCER = 20
PUBLISH = 21
FETCH = 22
LOCATE = 23
COMMIT = 24
COMMITTED = 25
CONSUME = 30
SETTLE = 32
CANCEL = 33
SUBSCRIPTIONS = 35
FLOW = 36
JOIN = 40
HEARTBEAT = 41
LEAVE = 42
MEMBER_COMMIT = 43
GROUPS = 44
DESCRIBE_GROUP = 45
BEGIN_TRANSACTION = 70
JOIN_TRANSACTION = 71
TAKE_IN_TRANSACTION = 72
COMMIT_IN_TRANSACTION = 73
END_TRANSACTION = 74
TRANSACTIONS = 75
DESCRIBE_TRANSACTION = 76
CLAIM = 55
PURGE = 56
REDRIVE = 57
REDRIVES = 58
CHANGE = 60

VERSION_MIN = 1
"""Oldest supported protocol version."""
VERSION_MAX = 1
"""Newest supported protocol version."""

OPTION_LEADERS = "leaders"
"""HELLO option: the client accepts leader hints in PUBLISH responses."""
OPTION_HEARTBEAT = "heartbeat"
"""HELLO option: the client honours `heartbeat_timeout_ms` in WELCOME's limits."""
FEATURE_FLOW = "flow"
"""WELCOME feature: the broker supports FLOW."""
FEATURE_NEAREST = "nearest"
"""WELCOME feature: the broker supports FETCH's `nearest`."""
FEATURE_WAIT = "wait"
"""WELCOME feature: the broker supports PUBLISH's `wait_ms`."""
FEATURE_SEEN = "seen"
"""WELCOME feature: the broker supports CANCEL's `seen` and CONSUME's option `probe`."""
FEATURE_SEEK = "seek"
"""WELCOME feature: the broker supports POSITION, and the seek epoch in COMMIT and MEMBER_COMMIT."""
FEATURE_ID = "id"
"""WELCOME feature: the broker supports DESCRIBE's `known`, and `topic_id` in DELETE and PURGE."""

SETTLE_RANGES_MAX = 2000
"""Maximum ranges per SETTLE, chosen so that they always fit in a frame head."""
TAKE_RANGES_MAX = 200
"""Maximum ranges per TAKE_IN_TRANSACTION. They are applied atomically, which blocks other requests."""
CLAIM_RANGES_MAX = 200
"""Maximum ranges per CLAIM, all of which are claimed in one step."""
POSITIONS_MAX = 3000
"""Maximum offsets per COMMIT, chosen so that they always fit in a frame head."""
PRIORITY_MAX = (1 << 31) - 1
"""The highest consumer priority. The lowest is its negative."""
JOIN_TOPICS_MAX = 100
"""Maximum topics per JOIN."""
