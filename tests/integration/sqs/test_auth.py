"""Access keys, signatures and permissions, on a broker that requires logins."""

import json
from contextlib import closing
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from unittest.mock import patch
from urllib.parse import urlsplit

import pytest
from botocore.auth import SigV4Auth, SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

import plait
from gateways.sqs.handlers import HANDLERS
from plait.broker_process import environment
from tests.integration.auth.logins import ADMIN, CLUSTER_SECRET, password_flags
from tests.integration.cli.command_line import run_cli
from tests.integration.sqs.auth_helpers import client_of, code_of, new_user
from tests.integration.sqs.broker import running_broker, running_cluster

LIST_QUEUES = {"X-Amz-Target": "AmazonSQS.ListQueues", "Content-Type": "application/x-amz-json-1.0"}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("sqs-auth")
    with running_broker(folder, *password_flags(folder), "--log-level", "debug") as process:
        yield process
    assert "Traceback" not in process.log.read_text()


@pytest.fixture(scope="module")
def admin(node):
    with node.native(**ADMIN) as client:
        yield client


@pytest.fixture(scope="module")
def key(node, admin):
    created = admin.create_access_key()
    yield created
    assert created.secret not in node.log.read_text() + repr(created)


def signed(node, key, *, service="sqs", age_s=0, expires_s=None, target="/", headers=LIST_QUEUES, body=b"{}"):
    """Sign a request with botocore: in the query if it has `expires_s`, and otherwise in a header."""
    request = AWSRequest("POST" if body else "GET", node.endpoint + target, dict(headers), body)
    arguments = Credentials(key.key_id, key.secret), service, "eu-west-1"
    signer = SigV4Auth(*arguments) if expires_s is None else SigV4QueryAuth(*arguments, expires_s)
    with patch("botocore.auth.get_current_datetime", lambda: datetime.now(UTC) - timedelta(seconds=age_s)):
        signer.add_auth(request)
    return request


def send(node, request):
    url = urlsplit(request.url)
    with closing(HTTPConnection(*node.sqs_address, timeout=60)) as connection:
        target = f"{url.path}?{url.query}" if url.query else url.path
        connection.request(request.method, target, request.data or None, dict(request.headers))
        response = connection.getresponse()
        return response.status, response.read().decode()


def assert_response(node, request, status, *texts):
    response = send(node, request)
    assert response[0] == status, response
    assert all(text in response[1] for text in texts), response


def test_every_action_needs_a_signature(node):
    versions = {"sqs": "2012-11-05", "sns": "2010-03-31"}
    for service, actions in HANDLERS.items():
        for action in actions:
            request = AWSRequest("GET", f"{node.endpoint}/?Action={action}&Version={versions[service]}")
            assert_response(node, request, 403, "MissingAuthenticationToken", "plait user key create")
    assert_response(node, AWSRequest("POST", node.endpoint + "/", LIST_QUEUES, b"{}"), 403, "MissingAuth")


def test_boto3_needs_an_issued_key_and_its_secret(node, key):
    for used, code in [
        (key, None),
        (plait.AccessKey(key.key_id, "wrong", ""), "SignatureDoesNotMatch"),
        (plait.AccessKey(key.secret.replace("/", ""), key.key_id, ""), "InvalidClientTokenId"),
    ]:
        with client_of(node, used) as sqs, client_of(node, used, "sns") as sns:
            assert code_of(sqs.list_queues) == code_of(sns.list_topics) == code


def test_signature_covers_encoded_paths_queries_and_headers(node, key):
    target = "/a%20b//c?Version=2012-11-05&QueueNamePrefix=%C3%A9%20%2B~&Action=ListQueues&Empty="
    for expires_s in (None, 60):
        request = signed(node, key, target=target, headers={"X-Note": "a   b"}, body=b"", expires_s=expires_s)
        assert send(node, request)[0] == 200
        request.url = request.url.replace("%2B", "+")
        assert_response(node, request, 403, "SignatureDoesNotMatch")


@pytest.mark.parametrize(
    "change",
    [
        lambda request: setattr(request, "data", b"{ }"),
        lambda request: setattr(request, "url", request.url + "other"),
        lambda request: setattr(request, "url", request.url + "?a=b"),
        lambda request: request.headers.replace_header("X-Amz-Target", "AmazonSQS.PurgeQueue"),
        lambda request: request.headers.add_header("Host", "other"),
        lambda request: request.headers.__delitem__("Content-Type"),
    ],
)
def test_changed_request_is_refused(node, key, change):
    request = signed(node, key)
    assert send(node, request)[0] == 200
    change(request)
    assert_response(node, request, 403, "SignatureDoesNotMatch")


def test_presigned_url_allows_only_its_own_request(node, key):
    with client_of(node, key, "sns") as sns:
        url = sns.generate_presigned_url("list_topics", HttpMethod="GET")
    assert send(node, AWSRequest("GET", url))[0] == 200
    assert_response(node, AWSRequest("GET", url, LIST_QUEUES), 400, "must include x-amz-target")
    assert_response(node, AWSRequest("GET", url, data=b"NextToken=x"), 403, "SignatureDoesNotMatch")


@pytest.mark.parametrize(
    ("options", "status", "text"),
    [
        ({"age_s": 600}, 200, ""),
        ({"age_s": -600}, 200, ""),
        ({"age_s": 1000}, 403, "Signature expired"),
        ({"age_s": -1000}, 403, "Signature not yet current"),
        ({"age_s": 3000, "expires_s": 3600}, 200, ""),
        ({"age_s": 100, "expires_s": 60}, 403, "Signature expired"),
        ({"expires_s": 604_801}, 400, "X-Amz-Expires"),
        ({"service": "s3"}, 403, "scoped to the service"),
    ],
)
def test_time_and_scope_of_a_signature(node, key, options, status, text):
    request = signed(node, key, target="/?Action=ListQueues", headers={}, body=b"", **options)
    assert_response(node, request, status, text)


def test_truncated_authorization_header_gets_a_client_error(node, key):
    request = signed(node, key)
    header = request.headers["Authorization"]
    for length in range(0, len(header), 7):
        request.headers.replace_header("Authorization", header[:length] + "\xff")
        assert send(node, request)[0] in (400, 403)


def test_revocation_applies_to_an_open_connection(node, admin):
    first = new_user(admin, read="*")
    second = admin.create_access_key(user=first.user)
    with client_of(node, first) as one, client_of(node, second) as two:
        assert code_of(one.list_queues) is None
        admin.delete_access_key(first.key_id, user=first.user)
        assert (code_of(one.list_queues), code_of(two.list_queues)) == ("InvalidClientTokenId", None)
        admin.delete_user(first.user)
        admin.create_user(first.user, "password")
        assert code_of(two.list_queues) == "InvalidClientTokenId"


def test_users_manage_only_their_own_keys(node, admin, key):
    name = new_user(admin).user
    with node.native(user=name, password="password") as user:
        own = user.create_access_key()
        assert [set(each) for each in user.access_keys()] == [{"key_id", "user", "created_ms"}] * 2
        for call in (user.create_access_key, user.access_keys):
            with pytest.raises(plait.PermissionDenied):
                call(user="admin")
        with pytest.raises(plait.NotFound):
            user.delete_access_key(key.key_id)
        with pytest.raises(plait.NotFound) as pasted:
            user.delete_access_key(own.secret)
        assert own.secret not in str(pasted.value) + node.log.read_text()


def test_command_line_creates_lists_and_deletes_keys(node, admin):
    name = new_user(admin, read="*").user
    variables = {"PLAIT_SERVER": node.ready["native"], "PLAIT_USER": name, "PLAIT_PASSWORD": "password"}

    def cli(*arguments):
        done = run_cli(["user", "key", *arguments], stdin=b"", env=environment(variables), cwd=None, timeout_s=60)
        assert done.returncode == 0, done.stderr
        return done.stdout.decode()

    printed = dict(line.split("=") for line in cli("create").splitlines())
    created = plait.AccessKey(printed["AWS_ACCESS_KEY_ID"], printed["AWS_SECRET_ACCESS_KEY"], name)
    assert send(node, signed(node, created))[0] == 200
    listed = cli("list")
    assert created.key_id in listed
    assert created.secret not in listed
    cli("delete", created.key_id)
    assert_response(node, signed(node, created), 403, "InvalidClientTokenId")
    assert set(json.loads(cli("create", "--json"))) == {"key_id", "secret", "user"}


@pytest.mark.verify
def test_new_key_works_at_once_on_every_node_and_after_a_restart(tmp_path):
    with running_cluster(tmp_path, *password_flags(tmp_path), *CLUSTER_SECRET) as cluster:
        with cluster.nodes[0].native(**ADMIN) as admin:
            for each in cluster.nodes:
                created = admin.create_access_key()
                assert send(each, signed(each, created))[0] == 200
        for each in cluster.nodes:
            each.kill()
            each.start()
            with client_of(each, created, retries=None) as sqs:
                assert code_of(sqs.list_queues) is None
