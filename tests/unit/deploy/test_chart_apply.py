"""The files and flags with which the chart runs `plait apply`."""

import pytest

from plait.cli.common.definitions_file import DefinitionsFile
from tests.kubernetes.sync import phases_of
from tests.unit.deploy.chart_helpers import container, needs_helm, objects, pods

pytestmark = needs_helm
ISSUER = {"url": "https://sso.example.com", "audience": "$1"}
ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"


def slow(*values):
    return pytest.param(*values, marks=pytest.mark.verify)


def parsed(text):
    return DefinitionsFile("definitions.yaml", text.encode()).content


def forced(apply):
    definitions = objects({"apply": apply})["ConfigMap", "mq-definitions"]
    return apply | {"forceVersion": definitions["metadata"]["annotations"]["plait/version"]}


@pytest.mark.parametrize(
    "text",
    [
        "issuers: {}\nqueues:\n  007:\n  no:\n  issuers: {}\n",
        slow("issuers: # none\r\nqueues: {}\r\n"),
        slow("queues:\n  null:\nissuers: {}"),
        slow('{"queues": {}, "issuers": {}}'),
    ],
)
def test_an_exported_file_does_not_prune_the_charts_issuers(text):
    found = objects({"apply": {"definitions": text, "prune": True}, "issuers": {"sso": ISSUER}})
    (applied,) = found["ConfigMap", "mq-definitions"]["data"].values()
    assert parsed(applied) == parsed(text) | {"issuers": {"sso": ISSUER}}


@pytest.mark.verify
@pytest.mark.parametrize(
    ("apply", "error"),
    [
        ({"definitions": {"issuers": {"other": ISSUER}}, "prune": True}, "delete each other's"),
        ({"definitions": '{"queues": {"issuers": {}}, "issuers": {}}', "prune": True}, "delete each other's"),
        ({"definitions": {"issuers": {"sso": ISSUER | {"audience": "other"}}}}, "sso differs"),
    ],
)
def test_jobs_that_would_undo_each_other_are_refused(apply, error):
    with pytest.raises(ValueError, match=error):
        objects({"apply": apply, "issuers": {"sso": ISSUER}})


@pytest.mark.verify
def test_issuers_may_stand_in_both_places_without_prune():
    found = objects({"apply": {"definitions": {"issuers": {"other": ISSUER}}}, "issuers": {"sso": ISSUER}})
    assert {"mq-definitions", "mq-issuers"} <= pods(found).keys()


@pytest.mark.verify
def test_a_force_covers_one_version_of_the_definitions():
    def is_forced(values):
        return "--force" in container(objects(values), "mq-definitions")["args"]

    apply = forced({"definitions": "queues: {}"})
    assert is_forced({"apply": apply})
    assert not is_forced({"apply": apply | {"definitions": "topics: {}"}})
    assert not is_forced({"apply": apply | {"prune": True}})
    assert not is_forced({"apply": apply, "issuers": {}})


@pytest.mark.verify
def test_a_force_starts_a_sync_and_is_recorded_last():
    apply = {"definitions": "queues: {}"}
    before = phases_of(objects({"apply": apply}).values())
    after = phases_of(objects({"apply": forced(apply)}).values())
    assert after.resources != before.resources
    assert [hook["metadata"]["name"] for hook in after.after] == ["mq-definitions", "mq-forced"]
    assert "rollback" not in str(after.after)


@pytest.mark.verify
def test_new_definitions_restart_no_pod():
    changed = objects({"apply": {"definitions": "queues: {}"}, "issuers": {"sso": ISSUER}})
    assert pods(changed)["mq"] == pods(objects({}))["mq"]


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({"issuers": {"pods": ISSUER | {"kubernetes": True}}}, ["mq"]),
        slow({"apply": {"definitions": "issuers: {pods: {kubernetes: true}}"}}, ["mq"]),
        slow({"apply": {"definitions": "issuers:\n  pods:\n    kubernetes: true\nqueues:\n  null:"}}, ["mq"]),
        slow({"issuers": {"pods": ISSUER | {"kubernetes": False}}, "zones": {"enabled": True}}, []),
    ],
)
def test_only_nodes_with_a_kubernetes_issuer_mount_their_account(values, expected):
    found = objects(values)
    assert [name for name, pod in pods(found).items() if ACCOUNT in str(pod)] == expected
    assert "serviceAccountToken" in str(pods(found)["mq"]["spec"]["volumes"])
    assert found["NetworkPolicy", "mq"]["spec"]["policyTypes"] == ["Ingress"]
