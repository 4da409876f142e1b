"""`plait apply` learns of every declaration of a connected client, with bounded memory."""

from types import SimpleNamespace

from node.broker.overview.declarations import PER_SESSION_MAX, ClientDeclarations
from replication.runtime.promise import resolved

NAMES = [f"q{number}" for number in range(10 * PER_SESSION_MAX)]


def declare_all(declarations, session, setting):
    for name in NAMES:
        declarations.note(session, name, "", {setting: 1}, resolved(None))


def test_every_declaration_counts_until_its_client_closes():
    declarations = ClientDeclarations(SimpleNamespace(topic=lambda name: SimpleNamespace(declared=object())))
    declare_all(declarations, "first", "lease_ms")
    declare_all(declarations, "second", "max_age_ms")
    declarations.forget("second")
    assert {each.topic for each in declarations.all() if "lease_ms" in each.settings} == set(NAMES)
    declarations.forget("first")
    assert declarations.all() == []


def test_deleted_queues_do_not_accumulate():
    declarations = ClientDeclarations(SimpleNamespace(topic=lambda name: None))
    declare_all(declarations, "first", "lease_ms")
    assert len(declarations.all()) <= 2 * PER_SESSION_MAX
