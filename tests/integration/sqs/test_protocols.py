"""HTTP and the JSON and Query protocols on a real broker."""

import hashlib
import json
import signal
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlencode, urlsplit
from urllib.request import urlopen
from xml.etree import ElementTree

import pytest
from botocore.exceptions import ClientError

from tests.integration.amqp.broker import wait_until
from tests.integration.secured import Authority
from tests.integration.sqs.broker import running_broker
from tests.integration.sqs.protocols_helpers import metric


@pytest.fixture
def connection(broker):
    with closing(HTTPConnection(*broker.sqs_address, timeout=30)) as connection:
        yield connection


def query(connection, path="/", **form):
    connection.request("POST", path, urlencode(form), {"Content-Type": "application/x-www-form-urlencoded"})
    return ElementTree.fromstring(connection.getresponse().read())


def start_long_poll(broker, connection, name):
    series = 'sqs_requests_total{service="sqs",action="ReceiveMessage"}'
    before = metric(broker, series)
    connection.request("GET", f"/{name}?Action=ReceiveMessage&WaitTimeSeconds=20")
    wait_until(lambda: metric(broker, series) > before)


def test_query_round_trip_on_one_connection(connection, sqs, name):
    body, attribute = "<a>&\r\né", {"Attribute.1.Name": "VisibilityTimeout", "Attribute.1.Value": "0"}
    url = query(connection, Action="CreateQueue", QueueName=name, **attribute).findtext(".//{*}QueueUrl")
    socket = connection.sock
    query(connection, urlsplit(url).path, Action="SendMessage", MessageBody=body)
    received = query(connection, Action="ReceiveMessage", QueueUrl=url)
    assert received.findtext(".//{*}Message/{*}Body") == body
    assert received.findtext(".//{*}MD5OfBody") == hashlib.md5(body.encode()).hexdigest()
    assert sqs.receive_message(QueueUrl=url, WaitTimeSeconds=10)["Messages"][0]["Body"] == body
    assert connection.sock is socket


def test_largest_message_fits_when_every_byte_is_escaped(connection, sqs, name):
    sqs.create_queue(QueueName=name)
    chunks = [b'{"QueueUrl": "%s", "MessageBody": "' % name.encode(), b"\\u003c" * (1 << 20), b'"}']
    connection.request("POST", "/", iter(chunks), {"X-Amz-Target": "AmazonSQS.SendMessage"})
    assert hashlib.md5(b"<" * (1 << 20)).hexdigest() in connection.getresponse().read().decode()


def test_oversized_request_gets_an_error_that_the_sdk_can_read(sqs, name):
    with pytest.raises(ClientError, match="larger than 7340032 bytes"):
        sqs.send_message(QueueUrl=name, MessageBody="a" * (8 << 20))


def test_unsupported_action_is_refused_and_counted(broker, sns):
    with pytest.raises(ClientError, match=r"InvalidAction.*ListPlatformApplications"):
        sns.list_platform_applications()
    assert metric(broker, 'sqs_errors_total{code="InvalidAction"}') > 0


def test_presigned_url(sns, name):
    with urlopen(sns.generate_presigned_url("create_topic", {"Name": name}, HttpMethod="GET")) as response:
        assert f"arn:aws:sns:us-east-1:123456789012:{name}" in response.read().decode()


def test_tls(tmp_path, name):
    authority = Authority(tmp_path, "ca")
    file = authority.issue("node")
    with running_broker(tmp_path, "--tls-cert", file, "--tls-key", file) as node:
        endpoint = node.endpoint.replace("http:", "https:")
        with closing(node.client(endpoint_url=endpoint, verify=authority.file)) as sqs:
            assert sqs.create_queue(QueueName=name)["QueueUrl"] == f"{endpoint}/123456789012/{name}"
        with closing(node.client()) as sqs, pytest.raises(ClientError, match="requires TLS"):
            sqs.list_queues()


def test_shutdown_ends_long_polls_with_a_retriable_error(tmp_path, name):
    with (
        running_broker(tmp_path, "--http", "127.0.0.1:0") as node,
        closing(HTTPConnection(*node.sqs_address, timeout=30)) as connection,
    ):
        query(connection, Action="CreateQueue", QueueName=name)
        start_long_poll(node, connection, name)
        node.process.send_signal(signal.SIGTERM)
        with connection.getresponse() as response:
            assert response.status == 503
        assert node.process.wait(30) == 0


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Origin": "https://example.com"}, 403),
        ({"Origin": "null"}, 403),
        ({"Sec-Fetch-Site": "cross-site"}, 403),
        ({"Sec-Fetch-Site": "same-site"}, 403),
        ({"Sec-Fetch-Site": "none"}, 200),
        ({"Origin": "https://example.com", "Authorization": "any"}, 200),
        ({"Origin": "http://example.com", "Host": "example.com", "Authorization": "any"}, 403),  # DNS rebinding
        ({"Origin": "http://plait:9324", "Host": "plait:9324", "Authorization": "any"}, 200),
        ({"Host": "plait.default.svc.cluster.local:9324"}, 200),
    ],
)
def test_unsigned_requests_from_web_pages_are_refused(connection, sqs, name, headers, status):
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    connection.request("POST", "/", f"Action=CreateQueue&QueueName={name}", form | headers)
    assert connection.getresponse().status == status
    assert ("QueueUrls" in sqs.list_queues(QueueNamePrefix=name)) == (status == 200)


@pytest.mark.parametrize(("host", "status"), [("example.com:9324", 403), ("localhost:9324", 200), ("plait", 200)])
def test_get_needs_a_host_that_cannot_be_rebound(connection, host, status):
    connection.request("GET", "/?Action=ListQueues", headers={"Host": host})
    assert connection.getresponse().status == status


def test_query_response_is_json_if_the_client_accepts_only_that(connection, sqs, name):
    def call(action, accept="application/json", **form):
        connection.request("GET", "/?" + urlencode({"Action": action, **form}), headers={"Accept": accept})
        return connection.getresponse().read()

    def result(action, **form):
        return json.loads(call(action, **form))[f"{action}Response"][f"{action}Result"]

    url = result("CreateQueue", QueueName=name)["QueueUrl"]
    assert result("ListQueues", QueueNamePrefix=name) == {"queueUrls": [url]}
    assert result("ReceiveMessage", QueueUrl=url) == {"messages": None}
    sqs.send_message(QueueUrl=url, MessageBody='"a\r&quot;')
    (message,) = result("ReceiveMessage", QueueUrl=url, AttributeName="ApproximateReceiveCount")["messages"]
    assert message["Body"] == '"a\r&quot;'
    assert message["Attributes"] == [{"Name": "ApproximateReceiveCount", "Value": "1"}]
    assert message["MessageAttributes"] is None
    assert result("CreateTopic", Name=name)["TopicArn"].endswith(name)
    assert json.loads(call("GetQueueUrl", QueueName="missing"))["Error"]["Code"].endswith("NonExistentQueue")
    assert call("ListQueues", "application/json, text/plain, */*").startswith(b"<?xml")
