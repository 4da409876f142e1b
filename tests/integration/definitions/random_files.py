"""Random files for one namespace. A file is a set of *entries*, and an edit adds, changes or removes a few."""

from copy import deepcopy

from tests.integration.definitions.site import USER, issuer

QUEUES = ("amqp1", "amqp2", "sqs1", "own1", "dead")
TOPICS = ("log", "stream")
EXCHANGES = {"direct": "direct", "topic": "topic", "fanout": "fanout", "headers": "headers"}
USERS = ("ann", "bob")
GROUPS = ("g1", "g2")
KEYS = ("a", "a.b", "a.b.c", "amqp1")
DAY_MS = 86_400_000
DURATIONS_MS = (DAY_MS, 3 * DAY_MS, 30 * DAY_MS)
PATTERNS = ("*", "amqp*", "amqp1", "*1", "log", "s*", "re:.*(log|own).*", "topic", "[df]*")
CLAIMS = ("staff", "guests")


def _choices():
    """Return the values of each entry, by the keys that lead to it. A tuple at the end marks a list's member."""
    settings = {}
    for queue in "amqp1", "amqp2":
        arguments = "queues", queue, "amqp"
        settings[*arguments, "x-dead-letter-exchange"] = ["direct", "topic", "fanout", ""]
        settings[*arguments, "x-message-ttl"] = DURATIONS_MS
    settings["queues", "sqs1", "sqs", "VisibilityTimeout"] = [60, 90]
    settings["queues", "sqs1", "sqs", "MessageRetentionPeriod"] = [86_400, 1_000_000]
    settings["queues", "sqs1", "sqs", "MaximumMessageSize"] = [1_024, 10_000]
    settings["queues", "own1", "lease_ms"] = [60_000, 90_000]
    settings["queues", "own1", "dead_letter"] = ["dead", "amqp2"]
    settings["queues", "own1", "max_record_bytes"] = [1_500, 10_000]
    settings["queues", "dead", "max_age_ms"] = DURATIONS_MS
    settings["topics", "log", "kafka", "retention.ms"] = [-1, *DURATIONS_MS]
    settings["topics", "log", "kafka", "cleanup.policy"] = ["compact", "delete", "compact,delete"]
    settings["topics", "log", "kafka", "max.message.bytes"] = [1_500, 10_000]
    settings["topics", "log", "partitions"] = [1, 2]
    settings["topics", "stream", "retention_ms"] = DURATIONS_MS
    settings["quotas", "connections"] = [100, 200]
    definitions = [
        {"message-ttl": DAY_MS},
        {"max-age": "20D"},
        {"dead-letter-exchange": "direct", "dead-letter-routing-key": "a"},
        {"dead-letter-exchange": "", "dead-letter-routing-key": "dead"},
        {"alternate-exchange": "fanout"},
        {"max-length": 1_000},
        {"lease_ms": 70_000},
    ]
    for priority in range(3):
        settings["policies", f"p{priority}"] = [
            {"pattern": pattern, "priority": priority, "definition": definition}
            for pattern in ("amqp|direct", "1|topic", "log|stream|own")
            for definition in definitions
        ]

    routes = {}
    destinations = [{"queue": queue} for queue in QUEUES] + [{"exchange": "direct"}, {"exchange": "headers"}]
    matches = {
        "direct": [{"routing_key": key} for key in KEYS],
        "topic": [{"routing_key": key} for key in ("#", "a.#", "a.*", "*", "a.b")],
        "fanout": [{}],
        "headers": [
            {"arguments": arguments} for arguments in ({"a": "1"}, {"a": "1", "a.b": "1", "x-match": "any"})
        ],
    }
    for exchange, kinds in matches.items():
        for slot in range(4):
            routes["exchanges", exchange, "bindings", (slot,)] = [
                to | kind for to in destinations for kind in kinds
            ]

    rights = {}
    acls = [f"topic {operation} {pattern}" for operation in ("read", "write", "all") for pattern in PATTERNS[:5]]
    acls += [f"group read {pattern}" for pattern in (*GROUPS, "*")]
    for user in USERS:
        for right in "read", "write", "configure":
            rights["permissions", user, right, (0,)] = ["*"]
            rights["permissions", user, right, (1,)] = PATTERNS
        rights["permissions", user, "group", (0,)] = [*GROUPS, "*"]
    for user in *USERS, "*":
        rights["permissions", user, "acls", (0,)] = acls
        rights["permissions", user, "acls", (1,)] = [f"deny {acl}" for acl in acls]
    for slot, claim in enumerate(CLAIMS):
        rights["mappings", (slot,)] = [[claim, user] for user in USERS]
    items = {("queues", name): [None] for name in ("amqp2", "dead")}
    return settings | routes | rights | items


CHOICES = _choices()


def random_entries(random):
    return {path: random.choice(values) for path, values in CHOICES.items() if random.random() < 0.55}


def edited(random, entries, only_removes):
    result = dict(entries)
    for _ in range(random.choice((1, 1, 1, 2, 3))):
        if only_removes or random.random() < 0.1:
            del result[random.choice(list(result))]
        else:
            path = random.choice(list(CHOICES))
            result[path] = random.choice(CHOICES[path])
    return result


def sections_of(entries):
    sections = {
        "queues": {"amqp1": {"amqp": {}}, "amqp2": {"amqp": {}}, "sqs1": {"sqs": {}}, "own1": {}, "dead": {}},
        "topics": {"log": {"kafka": {}}, "stream": {"redis": True}},
        "exchanges": {name: {"type": kind, "bindings": []} for name, kind in EXCHANGES.items()},
    }
    absent = [path[1] for path, values in CHOICES.items() if values == [None] and path not in entries]
    for path in CHOICES:
        value = deepcopy(entries.get(path))
        if value is None or (isinstance(value, dict) and value.get("queue") in absent):
            continue
        is_member = isinstance(path[-1], tuple)
        *parents, key = path[:-1] if is_member else path
        parent = sections
        for name in parents:
            parent = parent.setdefault(name, {})
        if is_member:
            parent.setdefault(key, []).append(value)
        else:
            parent[key] = value
    for queue in absent:
        del sections["queues"][queue]
    return sections


def file_of(entries, namespace):
    """The namespace is also the file's owner, and the prefix of its users."""
    sections = sections_of(entries)
    mappings = [[claim, namespace + user] for claim, user in sections.pop("mappings", [])]
    granted = sections.get("permissions", {})
    sections["permissions"] = {user if user == "*" else namespace + user: body for user, body in granted.items()}
    return {
        "owner": namespace,
        "namespaces": {namespace: sections},
        "users": {namespace + user: USER | {"namespace": namespace} for user in USERS},
        "issuers": {namespace: issuer(namespace, mappings, user_claim="groups")},
    }
