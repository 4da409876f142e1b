"""The API parses units, and says what an action loses, only to those who may take it."""

import pytest

import plait.blocking
from gateways.definitions.values import parse_units
from tests.integration.http.client import Api
from tests.integration.http.described import DescribedApi
from tests.integration.secured import running

PASSWORD = "correct horse battery"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    folder = tmp_path_factory.mktemp("outcomes")
    (folder / "password").write_text(PASSWORD)
    with running(folder, "--admin-password-file", folder / "password") as started:
        yield started


@pytest.fixture
def api(broker):
    return DescribedApi(Api(broker.address("http")).as_user("admin", PASSWORD))


def test_each_duration_and_size_may_be_text(api):
    schemas = api.description["components"]["schemas"]
    parts = {"ChangeQueue": "settings", "SetPolicy": "definition", "SetQuotas": "limits"}
    examples = {"milliseconds": ("1h30m", 5_400_000), "bytes": ("1G", 10**9), "bytes per second": ("1k", 1_000)}
    for request, part in parts.items():
        for name, schema in schemas[request]["properties"][part]["properties"].items():
            if schema.get("x-unit") in examples:
                text, number = examples[schema["x-unit"]]
                assert parse_units({name: text}) == {name: number}
    created = api.post("queues", name="units", settings={"lease_ms": "1h30m", "max_backlog_bytes": "1G"})
    assert (created["settings"]["lease_ms"], created["settings"]["max_backlog_bytes"]) == (5_400_000, 10**9)


def test_a_purge_can_stop_at_what_was_counted(api):
    api.post("queues", name="counted")
    api.post("queues/counted/messages", value="early", delay_ms="1h")
    preview = api.get("queues/counted/purge-preview")
    api.post("queues/counted/messages", value="late")
    assert api.post("queues/counted/purge", before=preview["before"])["purged"] == preview["messages"] == 1
    assert api.get("queues/counted/deletion-preview")["messages"] == 1
    assert api.get("queues/counted/undo-outlook")["title"] == "No undo"
    assert api.get("advice") == {"advice": []}


def test_a_preview_needs_the_right_to_act_and_hides_other_names(api):
    api.post("queues", name="failed")
    api.post("queues", name="secret", settings={"dead_letter": "failed"})
    api.post("users", name="ann", password=PASSWORD)
    api.put("users/ann/permissions", view=["failed"])
    ann = api.as_user("ann", PASSWORD)
    for path in ("failed/deletion-preview", "failed/purge-preview"):
        assert ann.request("GET", f"queues/{path}").status == 403
    assert "Only an administrator" in ann.get("queues/failed/undo-outlook")["text"]
    assert ann.request("GET", "archive/names").status == 403
    api.put("users/ann/permissions", configure=["failed"])
    assert ann.get("queues/failed/deletion-preview")["dependents"] == [
        "It has 1 further effect on other queues or exchanges."
    ]
    assert "'secret'" in api.get("queues/failed/deletion-preview")["dependents"][0]


def test_the_audit_log_names_a_closed_client(api, broker):
    with plait.blocking.connect(broker.address(), user="admin", password=PASSWORD, name="billing"):
        [found] = api.get_when("connections?q=billing", lambda page: page["items"])["items"]
        api.post("connections/close", **{key: found[key] for key in ("node", "protocol", "id", "connected_ms")})
    assert api.get_when("audit?q=close", lambda page: "billing" in str(page["items"]))
