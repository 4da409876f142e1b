"""Logins, permissions, namespaces and the audit log of the HTTP API."""

import json
import re
import ssl
from urllib.request import Request, urlopen

import pytest

import plait
from tests.compat.processes import wait_until
from tests.integration.http.client import Api
from tests.integration.secured import Authority, running, tls_flags

PASSWORD = "correct horse battery"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    folder = tmp_path_factory.mktemp("login")
    (folder / "password").write_text(PASSWORD)
    (folder / "password").chmod(0o600)
    with running(folder, "--admin-password-file", folder / "password") as started:
        yield started


@pytest.fixture(scope="module")
def admin(broker):
    with plait.blocking.connect(broker.address(), user="admin", password=PASSWORD) as client:
        client.create_user("ann", PASSWORD)
        client.grant("ann", namespace="shop", read="orders")
        client.create_namespace("bank")
        for name in ("shop.orders", "shop.secrets", "bank.orders"):
            client.queue(name).publish(name.encode())
        yield client


@pytest.fixture
def api(broker, admin):
    return Api(broker.address("http"))


def test_nothing_is_shown_without_a_login(api):
    assert set(api.get("session")) == {"login_required", "user", "version"}
    for each in (
        api,
        api.with_token("guess"),
        api.as_user("nobody", "x"),
        Api(api.address, {"Authorization": "Basic ?"}),
    ):
        assert each.request("GET", "overview").refusal == (401, "authentication_failed")
    assert api.request("POST", "queues/shop.orders/purge", {}).status == 401
    assert api.request("POST", "session", {"user": "admin", "password": "wrong"}).status == 401


def test_permissions_and_namespaces_apply(api, broker):
    root, ann = api.as_user("admin", PASSWORD), api.as_user("ann", PASSWORD)
    assert root.get("session")["namespaces"] == ["", "bank", "shop"]
    root.get_when("queues", lambda page: page["total"] == 3)
    assert (ann.get("session")["namespaces"], ann.get("session")["administrator"]) == (["", "shop"], False)
    assert [each["name"] for each in ann.get("queues")["items"]] == ["shop.orders"]
    assert [each["name"] for each in ann.get("queues?namespace=shop")["items"]] == ["orders"]
    assert ann.get("overview")["queues"] == 1
    assert ann.get("connections?q=admin")["total"] == 0
    assert ann.get("queues/orders?namespace=shop")["rights"] == ["read"]
    assert ann.get("queues/orders/messages?namespace=shop")["messages"][0]["value"]["data"] == "shop.orders"
    for method, path, body in (
        ("GET", "nodes", None),
        ("GET", "queues/shop.secrets", None),
        ("GET", "queues/shop.missing", None),
        ("GET", "queues/orders/messages?namespace=bank", None),
        ("POST", "queues/shop.secrets/purge", {}),
        ("POST", "queues/shop.orders/pause", {}),
        ("POST", "queues/shop.orders/messages", {"value": "x"}),
        ("POST", "queues/shop.orders/redrive", {"to": "shop.secrets"}),
    ):
        assert ann.request(method, path, body).refusal == (403, "permission_denied"), path
    assert root.post("queues/bank.orders/purge")["purged"] == 1
    assert any(all(word in line for word in ("purge", "admin", "bank.orders")) for line in broker.log.splitlines())


def test_exchanges_of_all_namespaces_are_those_with_a_right(api, broker):
    root = api.as_user("admin", PASSWORD)
    for namespace in ("", "shop", "bank"):
        for name in ("orders", "orders-secret"):
            root.post(f"exchanges?namespace={namespace}", name=name)
    root.post("exchanges", name="shop.orders")

    def listed(user, query):
        items = api.as_user(user, PASSWORD).get(f"exchanges?q=orders&{query}")["items"]
        return [(each["namespace"], each["name"]) for each in items]

    assert listed("ann", "all_namespaces=true") == [("shop", "orders")]
    assert len(listed("admin", "all_namespaces=true")) == 7
    assert {namespace for namespace, _ in listed("admin", "")} == {""}
    assert root.request("GET", "exchanges?all_namespaces=true&namespace=shop").refusal == (400, "bad_request")


def test_token_ends_at_logout_or_with_a_new_password(api, admin, broker):
    admin.create_user("bob", PASSWORD)
    tokens = [api.post("session", user="bob", password=PASSWORD)["token"] for _ in range(2)]
    first, second = map(api.with_token, tokens)
    assert first.get("session")["user"] == "bob"
    first.request("DELETE", "session")
    assert (first.request("GET", "queues").status, second.request("GET", "queues").status) == (401, 200)
    admin.change_password("another long password", user="bob")
    assert second.get("session")["user"] is None
    assert "log in over HTTP" in broker.log
    assert not any(secret in broker.log for secret in (*tokens, PASSWORD))


def test_tls_port_serves_the_api_only_over_tls(tmp_path):
    authority = Authority(tmp_path, "ca")
    with running(tmp_path, *tls_flags(authority.issue("node"))) as broker:
        address = broker.address("http")
        broker.wait_for_log(f"console https://{address}/")
        request = Request(f"https://{address}/api/v1/session", b"{}", {"Content-Type": "application/json"})
        with urlopen(request, context=ssl.create_default_context(cafile=authority.file), timeout=60) as response:
            assert json.load(response)["login_required"] is False
        assert Api(address).request("GET", "/healthz").status == 200
        assert "requires TLS" in Api(address).request("GET", "session").body["error"]


def test_changes_of_exchanges_and_bindings_are_audited(broker, admin):
    exchange = admin.exchange("audited", "direct")
    admin.exchange("audited", "direct")
    admin.queue("bound")
    exchange.bind("bound")
    exchange.unbind("bound")
    exchange.delete()
    wait_until(lambda: "delete exchange" in broker.log, "the audit entry")
    actions = [
        re.search(r"""action\W+([a-z ]*[a-z])(?=['",]| \w+=)""", line)
        for line in broker.log.splitlines()
        if "audited" in line and "administrative request" in line
    ]
    assert [each[1] for each in actions] == ["create exchange", "bind", "unbind", "delete exchange"]


def test_metrics_with_names_need_a_monitors_login(api, admin):
    admin.put_user("prometheus", password=PASSWORD, tags=["monitoring"])
    for user in ("prometheus", "admin"):
        page = api.as_user(user, PASSWORD).get_when("/metrics", lambda page: b'queue="bank.orders"' in page)
        assert b"\nplait_names_hidden 0\n" in page
    anonymous = api.get("/metrics")
    assert b"orders" not in anonymous
    assert b"\nplait_names_hidden 1\n" in anonymous
    assert b"\nplait_ready 1\n" in anonymous
    assert api.as_user("ann", PASSWORD).request("GET", "/metrics").refusal == (403, "permission_denied")
    assert api.as_user("prometheus", "wrong").request("GET", "/metrics").status == 401
