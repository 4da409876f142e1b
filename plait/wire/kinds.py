"""The numbers and bounds of the native protocol's requests. Numbers are never used again."""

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
"""Oldest protocol version that this code speaks."""
VERSION_MAX = 1
"""Newest protocol version that this code speaks."""

OPTION_LEADERS = "leaders"
"""Option of HELLO: true, if answers to PUBLISH may say who leads."""
OPTION_HEARTBEAT = "heartbeat"
"""Option of HELLO: true, if the client keeps to a `heartbeat_timeout_ms` in WELCOME's limits."""
FEATURE_FLOW = "flow"
"""In a WELCOME's `features`: the broker knows FLOW."""
FEATURE_NEAREST = "nearest"
"""In a WELCOME's `features`: the broker knows FETCH's `nearest`."""
FEATURE_WAIT = "wait"
"""In a WELCOME's `features`: the broker knows PUBLISH's `wait_ms`."""
FEATURE_SEEN = "seen"
"""In a WELCOME's `features`: the broker knows CANCEL's `seen` and CONSUME's option `probe`."""
FEATURE_SEEK = "seek"
"""In a WELCOME's `features`: the broker knows POSITION, and the last field of COMMIT and MEMBER_COMMIT."""
FEATURE_ID = "id"
"""In a WELCOME's `features`: the broker knows DESCRIBE's `known`, and the `topic_id` of DELETE and PURGE."""

SETTLE_RANGES_MAX = 2000
"""Ranges in one SETTLE: they fit into a head whatever their numbers are."""
TAKE_RANGES_MAX = 200
"""Ranges in one TAKE_IN_TRANSACTION: all of them count or none, so nobody else is served until they do."""
CLAIM_RANGES_MAX = 200
"""Ranges in one CLAIM: as many as are taken over at once."""
POSITIONS_MAX = 3000
"""Positions in one COMMIT: they fit into a head whatever their numbers are."""
PRIORITY_MAX = (1 << 31) - 1
"""Highest priority of a consumer; the lowest is as far below 0."""
JOIN_TOPICS_MAX = 100
"""Topics in one JOIN."""
