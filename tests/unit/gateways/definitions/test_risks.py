"""The risks and warnings of single edits, on a catalogue without a node."""

from types import SimpleNamespace

import pytest
import yaml

from cluster.catalogue.backup import encoded_entries, restore_commands
from cluster.model.account_commands import ChangeAcls, EnableAuthentication
from cluster.model.commands import ActivateFeatures, RegisterNode
from cluster.model.definition_commands import ReplacePermissions
from cluster.model.features import FEATURES, FLOOR
from gateways.definitions.document import Document
from gateways.definitions.mistakes import likely_mistakes
from gateways.definitions.plan import Plan
from gateways.definitions.risks import find_risks
from gateways.definitions.risks.usage import Usage
from gateways.definitions.state import State
from plait.wire.backup.entries import decode_entry
from plait.wire.errors import NotFound
from tests.unit.cluster.auth.accounts_helpers import HASH, cluster

USAGE = Usage({}, [], {"billing"}, [], [])
BASE = {"users": {"ann": {}, "bob": {}}, "queues": {"q": {}, "dead": {}}}


def new_state(level=FEATURES):
    state = State(cluster(level), 1 << 20, SimpleNamespace(monotonic_ns=int))
    state.apply(ActivateFeatures(level, 0))
    state.apply(EnableAuthentication(HASH, bytes(32), False, 0))
    return state


def plan_of(*files, state=None):
    state = state or new_state()
    for text in files:
        plan = Plan(state, Document(BASE | yaml.safe_load(f"{{{text}}}")), prunes=True)
        assert not plan.document.errors
        state = plan.after
    return plan


def as_text(notes):
    return "\n".join(f"{note.place} {note.message}" for note in notes)


def bound(kind, *bindings, more=""):
    return (
        f"exchanges: {{x: {{type: {kind}, bindings: [{', '.join(f'{{{each}}}' for each in bindings)}]}}, {more}}}"
    )


def policy(name, definition, priority=0):
    return f"{name}: {{pattern: '^[qtx]$', priority: {priority}, definition: {{{definition}}}}}"


def rights(ann, bob="", everyone=""):
    return f"permissions: {{ann: {{{ann}}}, bob: {{{bob}}}, '*': {{{everyone}}}}}"


TO_DEAD = "dead-letter-exchange: '', dead-letter-routing-key: dead"
SPARE = "spare: {type: fanout, bindings: [{queue: dead}]}, empty: "
ALTERNATE = f", policies: {{{policy('p', 'alternate-exchange: spare')}}}"
ANY_HEADER = "queue: q, arguments: {x-match: any, a: 1, b: 2}"
LATER = "policies: {%s: {pattern: ^later, definition: {%s}}}"
DENIED = ", " + rights("write: x, acls: deny topic write q")
EDITS = [
    # A second route to a queue that the publisher may not write to
    (
        bound("direct", "queue: q") + DENIED,
        bound("direct", "queue: q", "queue: q, routing_key: b") + DENIED,
        "would refuse the publishes of 'ann'",
    ),
    # Policies that match nothing yet
    (LATER % ("p", TO_DEAD), "policies: {}", "declare later (dead-letter-exchange"),
    (LATER % ("p", TO_DEAD), LATER % ("renamed", TO_DEAD), ""),
    (LATER % ("p", "message-ttl: 9000"), LATER % ("p", "message-ttl: 90"), "declare later (message_ttl_ms"),
    (LATER % ("p", "message-ttl: 9000"), "policies: {}", ""),
    (LATER % ("p", "max-age: 30D"), "policies: {}", "declare later (retention_ms"),
    # Share groups that have not started
    ("groups: {}", "groups: {g: {share.delivery.count.limit: '2'}}", ""),
    ("groups: {g: {share.delivery.count.limit: '10'}}", "groups: {}", "fewer deliveries"),
    ("groups: {g: {share.auto.offset.reset: earliest}}", "groups: {}", "may skip older records"),
    # A wildcard also matches no text
    (rights("read: 'z*'"), rights("read: 'z?*'"), "would take read on 'z'"),
    # Routes
    (bound("topic", "queue: q, routing_key: a.*"), bound("topic", "queue: q, routing_key: 'a.#'"), ""),
    (
        bound("topic", "queue: q, routing_key: 'a.#'"),
        bound("topic", "queue: q, routing_key: 'a.*.#'"),
        "key 'a.#'",
    ),
    (bound("fanout", "queue: q", "queue: dead"), bound("fanout", "queue: q"), "to queue 'dead'"),
    (bound("headers", ANY_HEADER), bound("headers", "queue: q, arguments: {a: 1}"), "no longer route"),
    (bound("headers", "queue: q, arguments: {a: 1}"), bound("headers", ANY_HEADER), ""),
    (
        bound("fanout", "queue: q, sns: {}"),
        bound("fanout", "queue: q, sns: {FilterPolicy: {a: [b]}}"),
        "filter out",
    ),
    (bound("fanout", "queue: q, sns: {}"), bound("fanout", "queue: q"), "RawMessageDelivery"),
    (bound("fanout", "queue: q, sns: {}"), "queues: {}", "to queue 'q'"),
    (bound("direct", more=SPARE) + ALTERNATE, "policies: {}", "alternate exchange 'spare'"),
    (bound("direct", more=SPARE) + ALTERNATE, bound("direct", "queue: q", more=SPARE), ""),
    (bound("direct", more=SPARE) + ALTERNATE, bound("direct", "exchange: empty", more=SPARE), "may drop them"),
    ("exchanges: {x: }", "exchanges: {}", "refuses its publishers"),
    # Dead letters
    (f"policies: {{{policy('p', TO_DEAD)}}}", "queues: {q: }", "dead letters to 'dead'"),
    (
        f"policies: {{{policy('p', TO_DEAD)}}}",
        f"policies: {{{policy('p', TO_DEAD)}, {policy('higher', 'lease_ms: 100', 1)}}}",
        "dead letters to 'dead'",
    ),
    ("queues: {q: {dead_letter: typo}}", "queues: {q: {dead_letter: dead}, dead: }", ""),
    ("queues: {q: {dead_letter: typo}}", "", "now wait for 'typo'"),
    ("topics: {t: {subscriptions: {s: {dead_letter: dead}}}}", "queues: {}", "subscriptions/s would no longer"),
    ("", "queues: {q: {max_deliveries: 3, dead_letter: dead}, dead: }", ""),
    ("", "queues: {q: {max_deliveries: 3}}", "fewer deliveries"),
    ("groups: {billing: {share.delivery.count.limit: 9}}", "groups: {}", "fewer deliveries"),
    # Retention
    ("topics: {t: {kafka: {retention.ms: -1}}}", "topics: {t: }", "retention_ms: none -> 604800000"),
    ("topics: {t: {cleanup: compact}}", "topics: {t: }", "cleanup: compact -> delete"),
    ("topics: {t: {cleanup: compact}}", "topics: {t: {retention_ms: null}}", ""),
    ("topics: {t: {cleanup: compact, tombstone_ms: 9d}}", "topics: {t: {cleanup: compact}}", "tombstone_ms"),
    ("topics: {t: {kafka: }}, settings: {kafka_retention_ms: 30d}", "settings: {}", "topics/t would keep"),
    (f"topics: {{t: }}, policies: {{{policy('p', 'max-age: 1Y')}}}", "policies: {}", "topics/t would keep"),
    ("topics: {t: {retention_ms: 30d}}", f"topics: {{t: }}, policies: {{{policy('p', 'max-age: 1Y')}}}", "during"),
    ("", f"operator_policies: {{{policy('p', 'message-ttl: 5')}}}", "message_ttl_ms"),
    ("", "queues: {q: {sqs: }}", "max_age_ms"),
    # Clients
    ("queues: {q: {sqs: {VisibilityTimeout: 60}}}", "queues: {q: {sqs: }}", "SQS clients"),
    ("queues: {q: {sqs: {tags: {a: b}}}}", "queues: {q: {sqs: {tags: {a: b, c: d}}}}", ""),
    ("topics: {t: {kafka: }}", "topics: {t: {kafka: {max.message.bytes: 9000}}}", "would refuse messages"),
    ("exchanges: {x: {sns: {DisplayName: a}}}", "exchanges: {x: {sns: {}}}", "SNS clients"),
    ("namespaces: {n: }", "namespaces: {n: {default_queue_type: quorum}}", "without a type"),
    ("namespaces: {n: }", "users: {ann: {namespace: n}}", "change the namespace"),
    ("user_quotas: {ann: {connections: 0}}", "user_quotas: {}", "connections=0 forbids"),
    ("users: {ann: {tags: [monitoring]}}", "", "tag 'monitoring'"),
    # Rights
    (rights("read: q"), rights("read: '*'"), ""),
    (rights("read: 're:q+'"), rights("read: '*'"), ""),
    (rights("read: q"), rights("acls: topic read q"), ""),
    (rights("read: 'q*'"), rights("read: q"), "would take read on 'q*' from 'ann'"),
    (rights("read: 're:q+'"), rights("read: q"), "would take read on 're:q+' from 'ann'"),
    (rights("read: q", "read: q"), rights("read: q", "read: q", "acls: deny topic all q"), "from 'ann', 'bob'"),
    (rights("read: q"), rights("read: q, acls: deny topic read dead"), ""),
    (rights("acls: cluster alter *"), rights(""), "alter on cluster"),
    (rights("acls: deny topic read q"), "permissions: {}", "would drop the rule 'deny topic read q'"),
    (rights("acls: deny topic read q"), rights("", everyone="acls: deny topic all *"), ""),
    (rights("", "read: q"), rights("acls: group read *", "read: q"), "refuse it to 'bob'"),
    (rights("", "read: q"), rights("group: bill*", "read: q"), "group 'billing'"),
    (rights("", "read: q"), rights("group: new", "read: q"), ""),
    (rights("group: g", "read: q"), rights("", "read: q"), "would open the reserved group 'g' to 'bob'"),
    (rights("read: q, group: g", "group: g"), rights("read: q", "group: g"), "read on group 'g' from 'ann'"),
    (
        bound("fanout") + ", " + rights("write: x, acls: deny topic write q"),
        bound("fanout", "queue: q"),
        "of 'ann'",
    ),
]


@pytest.mark.parametrize(("before", "after", "risk"), EDITS, ids=range(len(EDITS)))
def test_risk_of_an_edit(before, after, risk):
    plan = plan_of(before, after)
    found = as_text(find_risks(plan, USAGE))
    assert plan.steps
    assert risk in found if risk else not found


@pytest.mark.parametrize(
    ("file", "warning"),
    [
        (rights("acls: 'deny topic read q, dead'"), "give each name its own rule"),
        (rights("group: '^billing$'"), "begin a regular expression with re:"),
        (rights("acls: deny topic read Dead"), "matches no queue"),
        ("permissions: {admin: {acls: deny topic read q}}", "no effect on an administrator"),
        ("users: {ann: {tags: [adminstrator]}}", "did you mean administrator?"),
        (rights("group: new", "read: q"), "refuse it to 'bob'"),
    ],
)
def test_warning(file, warning):
    assert warning in as_text(likely_mistakes(plan_of(rights("", "read: q"), file)))


def test_stored_rule_with_stray_spaces_is_corrected():
    state = plan_of("").after
    state.apply(ChangeAcls("/", "ann", False, "deny topic read  q", 0))
    plan = plan_of("permissions: {ann: {acls: ['deny topic read  q']}}", state=state)
    assert plan.after.tables.users.permissions("ann", "/").acls == "deny topic read q"


def test_permissions_change_together_or_not_at_all():
    state = plan_of(rights("read: q", "read: q")).after
    before = state.tables.users.to_snapshot()
    nothing = {"configure": "", "write": "", "read": ""}
    with pytest.raises(NotFound):
        state.apply(ReplacePermissions("/", {"ann": nothing, "nobody": nothing}, ["bob"], 0))
    assert state.tables.users.to_snapshot() == before


def test_owners_outlast_a_restore():
    restored = new_state()
    for encoded in encoded_entries(plan_of("owner: a").after.catalogue):
        for command in restore_commands(decode_entry(encoded), restored.catalogue, 0, []):
            restored.apply(command)
    assert not plan_of("queues: {}", state=restored).steps
    assert len(plan_of("owner: a, queues: {}", state=restored).steps) == 2


def test_prune_without_an_owner_says_what_it_keeps():
    plan = plan_of("owner: a", "queues: {}")
    assert "only the owner 'a' prunes its 2 items" in as_text(likely_mistakes(plan))


def test_a_setting_above_the_clusters_level_is_an_error_of_the_plan():
    state = new_state(FLOOR)
    state.apply(RegisterNode(2, "upgraded", 0, features=FEATURES))
    plan = Plan(state, Document(BASE | {"topics": {"events": {"dedup_window_ms": 5_000}}}), prunes=False)
    assert "feature level 11; nothing was done: upgrade node 1" in as_text(plan.document.errors)
