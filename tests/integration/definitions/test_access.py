"""Files that change logins and rights, and files of several owners."""

from contextlib import ExitStack
from uuid import uuid4

import pytest
import yaml

import plait
from tests.integration.auth.logins import ADMIN
from tests.integration.definitions.site import PASSWORD, PROVIDER, USER, as_text, issuer, running_site


@pytest.fixture
def name():
    return f"n{uuid4().hex[:8]}"


@pytest.mark.verify
def test_consumers_keep_running_while_all_gain_and_lose_a_group_right(site, name):
    users = [f"{name}{number}" for number in range(3)]

    def file(**rights):
        sections = {
            "topics": {"events": {}},
            "permissions": {user: {"read": "events", **rights} for user in users},
        }
        return {"users": dict.fromkeys(users, USER), "namespaces": {name: sections}}

    site.put(file() | {"users": dict.fromkeys(users, USER | {"tags": ["administrator"]})})
    with ExitStack() as stack:
        clients = [
            stack.enter_context(site.native(user=user, password=PASSWORD, namespace=name)) for user in users
        ]
        consumers = [
            stack.enter_context(client.topic("events").subscribe(user, shared=True))
            for user, client in zip(users, clients, strict=True)
        ]
        site.put(file(group="*"), "--force")  # which also demotes them
        site.put(file(), "--force")  # each loses the right to the others' subscriptions
        site.put(file(group="*"))
        site.admin.topic(f"{name}.events").publish(b"still running")
        assert [next(consumer).value for consumer in consumers] == [b"still running"] * len(users)


@pytest.mark.verify
def test_changed_password_file_starts_a_rotation(site, name):
    def file(password, **fields):
        (site.files / name).write_text(password)
        return {"owner": name, "users": {name: {"password_file": name, "tags": ["administrator"], **fields}}}

    site.put(file("first"))
    assert not site.apply(file("first"))["changes"]
    assert f"the file of the owner {name!r}" in site.risks(file("second") | {"owner": "another"})
    assert "would lose the login with which it applies" in site.risks(
        file("second"), server=site.url(name, "first")
    )
    assert "end in 3,600 s" in site.put(file("second", keep_old_ms="1h"))
    assert [site.accepts(name, password) for password in ("first", "second")] == [True, True]
    assert not site.apply(file("second"))["changes"]
    assert "is its password_file out of date?" in site.risks(file("first"))

    site.put(file("after a leak", keep_old_ms=0))
    assert [site.accepts(name, password) for password in ("first", "second", "after a leak")] == [
        False,
        False,
        True,
    ]

    site.admin.change_password("by hand", user=name)
    assert "is its password_file out of date?" in site.risks(file("after a leak"))
    assert not site.accepts(name, "after a leak")
    assert not site.apply(file("by hand"))["changes"]
    site.put(file("the next"))
    site.put(file("the next", keep_old_ms=0))
    assert [site.accepts(name, password) for password in ("by hand", "the next")] == [False, True]
    assert not site.apply(file("the next", keep_old_ms=0))["changes"]


def test_removing_a_mapping_lets_nobody_in(site, name):
    def file(mappings, **fields):
        body = issuer(name, mappings, user_claim="groups", **fields)
        return {"owner": name, "users": {name: {}}, "issuers": {name: body}}

    site.put(file([["guests", name], ["staff", "admin"]]))
    assert "log in as 'admin'" in site.risks(file([["staff", "admin"]]))
    assert "without mappings" in as_text(site.apply(file([]), "--force")["errors"])
    assert site.user_of(PROVIDER.token("", aud=name, groups=["guests", "staff"])) == name
    site.put(file([], claim_is_user=True), "--force")
    assert "ends the logins" in site.risks({"owner": name})


def test_removing_an_issuer_names_the_one_that_gets_its_tokens(site, cli, name):
    later = {f"{name}b": issuer(f"{name}b", [["kim", "admin"]])}
    site.put({"owner": name, "issuers": {name: issuer(name, [["lee", "admin"]])} | later})
    assert f"leave its tokens to '{name}b'" in site.risks({"owner": name, "issuers": later})
    cli("issuer", "remove", name, server=site.url(), warning=f"issuer '{name}b' now logs in")
    cli("issuer", "remove", f"{name}b", server=site.url())


@pytest.mark.verify
def test_issuers_keep_their_order_in_a_file_an_export_and_a_restore(tmp_path_factory, cli):
    names = list("fbdaec")
    backup = tmp_path_factory.mktemp("backup")
    with running_site(tmp_path_factory.mktemp("source")) as source:
        source.put({"issuers": {name: issuer(name, [["kim", "admin"]]) for name in names}})
        assert list(yaml.safe_load(cli("export", server=source.url()))["issuers"]) == names
        cli("backup", str(backup), server=source.url())
    with running_site(tmp_path_factory.mktemp("restored")) as restored:
        cli("restore", str(backup), server=restored.url())
        assert [each["name"] for each in restored.admin.issuers()] == names


def test_grant_and_revoke_say_whom_a_group_rule_affects(site, cli, name):
    readers = {user: {"read": "*"} for user in (name, f"{name}b")}
    site.put({"users": dict.fromkeys(readers), "namespaces": {name: {"permissions": readers}}})
    target = name, "--namespace", name
    cli("user", "grant", *target, "--group", "*", server=site.url(), warning=f"'{name}b' can no longer join")
    cli("user", "revoke", *target, server=site.url(), warning=f"'{name}b' can now join")


def test_revoking_everything_keeps_a_deny_rule_that_matters(site, name):
    permissions = {"*": {"acls": "topic read *"}, name: {"write": "*", "acls": "deny  topic\tread   secret "}}
    sections = {"queues": {"secret": {}}, "permissions": permissions}
    site.put({"users": {name: USER | {"namespace": name}}, "namespaces": {name: sections}})
    (left,) = site.admin.revoke(name, namespace=name)
    assert (left["write"], left["acls"]) == ([], ["deny topic read secret"])
    with (
        site.native(user=name, password=PASSWORD, namespace=name) as client,
        pytest.raises(plait.PermissionDenied),
    ):
        client.queue("secret").receive()


def test_two_teams_prune_only_their_own_items(site, name):
    def file(owner, queues, kind="topic"):
        exchanges = (
            {"shared": {"type": kind, "bindings": [{"queue": queue} for queue in queues]}} if queues else {}
        )
        return {
            "owner": name + owner,
            "namespaces": {name: {"queues": dict.fromkeys(queues), "exchanges": exchanges}},
        }

    def deleted(content):
        changes = site.apply(content, "--prune", "--force")["changes"]
        return sorted(change["place"][-1] for change in changes if change["action"] == "delete")

    site.put(file("a", ["a1", "a2"]), "--prune")
    site.admin.queue(f"{name}.of_a_client")
    assert deleted(file("b", ["b1"])) == []
    assert f"the file of the owner '{name}a'" in site.risks(file("b", ["b1"], "fanout"))
    site.put(file("a", ["a1"]))  # a later prune still finds a2
    assert deleted(file("a", [])) == ["a1", "a2", "queue 'a1'", "queue 'a2'"]
    assert deleted({"namespaces": {name: {"queues": {}, "exchanges": {}}}}) == ["of_a_client"]

    site.put(file("renamed", ["b1"]))
    assert deleted({"owner": f"{name}b"}) == []
    assert deleted(file("renamed", [])) == ["b1", "queue 'b1'", "shared"]


def test_what_running_clients_use_changes_only_with_force(site, name):
    def risks(**sections):
        return site.risks({"namespaces": {name: sections}})

    risks(queues={"used": {}})
    site.admin.queue(f"{name}.declared", lease_ms=1_000).publish_many([b"m"] * 3)
    used = site.admin.queue(f"{name}.used")
    used.publish(b"m")
    used.purge()
    found = risks(queues={"declared": {"max_backlog_records": 2}}, quotas={"queues": 1})
    assert "queues/used would be deleted, but clients have used it" in found
    assert "an SDK client that declares its lease_ms" in found
    assert "may be full at once" in found
    assert "would refuse clients at once, with 2 in use" in found


def test_declarations_stay_guarded_after_a_reconnect(site, name):
    file = {"namespaces": {name: {"queues": {"q": {}}, "topics": {"t": {"subscriptions": {"s": {}}}}}}}
    site.put({"users": {name: USER | {"tags": ["administrator"]}}, "namespaces": {name: {}}})
    with site.native(user=name, password=PASSWORD, namespace=name) as client:
        queue = client.queue("q", lease_ms=1_000)
        client.topic("t").create_subscription("s", max_deliveries=3)
        site.admin.disconnect_user(name)
        for _ in range(2):  # each round trip carries one declaration
            queue.describe()
        found = site.risks(file)
    assert "declares its lease_ms" in found
    assert "declares its max_deliveries" in found


def test_unused_queue_that_an_amqp_client_has_declared_is_not_pruned(site, name):
    file = {"namespaces": {name: {"queues": {}}}}
    site.put(file)
    with site.amqp(**ADMIN, virtual_host=name) as connection:
        connection.channel().queue_declare("rare", durable=True)
        assert "queues/rare would be deleted" in site.risks(file)


def test_redis_client_in_a_namespace_keeps_its_single_partition(site, name):
    def file(partitions):
        sections = {"topics": {"t": {"partitions": partitions}}, "permissions": {name: {"write": "t"}}}
        return {"owner": name, "users": {name: USER | {"namespace": name}}, "namespaces": {name: sections}}

    site.put(file(1))
    with site.redis(username=name, password=PASSWORD) as client:
        client.xadd("t", {"a": 1})
        assert "would refuse Redis clients" in site.risks(file(2))
