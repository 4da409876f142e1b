"""Decoding, encoding and errors of both protocols. botocore is the reference for SNS."""

import json
from urllib.parse import urlencode
from xml.etree import ElementTree

import botocore.session
import msgspec
import pytest
from botocore.parsers import create_parser
from botocore.serialize import create_serializer
from hypothesis import example, given
from hypothesis import strategies as st

from gateways.sqs.request import Params, QueueParams
from plait.wire import errors
from replication.runtime.promise import Promise
from tests.unit.gateways.sqs.scripted_dispatch import ScriptedDispatch

SNS_MODEL = botocore.session.get_session().get_service_model("sns")
TEXT = st.text(st.characters(min_codepoint=32, codec="utf-8", exclude_characters="\ufffe\uffff") | st.just("\r"))


class Value(Params):
    data_type: str
    string_value: str | None = None
    binary_value: bytes | None = None


class Entry(Params):
    id: str
    delay_seconds: int | None = None
    message_attributes: dict[str, Value] | None = None


class Batch(QueueParams):
    entries: list[Entry] | None = None
    attribute_names: list[str] | None = None
    tags: dict[str, str] = msgspec.field(name="tags", default_factory=dict)


class PublishBatch(Params):
    publish_batch_request_entries: list[Entry]


class Attributes(Params):
    attributes: dict[str, str]


TEST = ScriptedDispatch(
    {"sqs": {"Batch": Batch}, "sns": {"PublishBatch": PublishBatch, "GetTopicAttributes": Attributes}}
)


@pytest.fixture(autouse=True)
def empty_result():
    TEST.outcome = {}


def parse_sns(action, response):
    raw = {"status_code": response.status, "headers": {}, "body": response.body}
    return create_parser("query").parse(raw, SNS_MODEL.operation_model(action).output_shape)


def test_json_and_query_give_the_same_parameters():
    form = (
        b"Action=Batch&BatchRequestEntry.10.Id=null&BatchRequestEntry.2.Id=a+%C3%A9%5Cx41\\n"
        b"&BatchRequestEntry.2.DelaySeconds=5&BatchRequestEntry.2.MessageAttribute.1.Name=k"
        b"&BatchRequestEntry.2.MessageAttribute.1.Value.DataType=Binary"
        b"&BatchRequestEntry.2.MessageAttribute.1.Value.BinaryValue=AP8%3D"
        b"&BatchRequestEntry.2.MessageAttribute.1.Value.StringValue=null"
        b"&AttributeName=All&Tag.Key=team&Tag.Value="
    )
    entries = [Entry("a é\\x41\\n", 5, {"k": Value("Binary", "null", b"\0\xff")}), Entry("null")]
    expected = Batch("/123456789012/q", entries, ["All"], {"team": ""})
    for send in (
        lambda: TEST.send(form, b"/123456789012/q"),
        lambda: TEST.send(b"", b"/123456789012/q?" + form, method=b"GET"),
        lambda: TEST.send_json("Batch", msgspec.json.encode(expected)),
    ):
        assert (send().status, TEST.calls) == (200, [expected])


@given(st.dictionaries(st.text(), st.tuples(st.text(), st.binary()), max_size=3))
def test_sns_requests_from_botocore(values):
    attributes = {k: {"DataType": "x", "StringValue": s, "BinaryValue": b} for k, (s, b) in values.items()}
    entries = [{"Id": "a", "Message": "m", "MessageAttributes": attributes}]
    request = create_serializer("query").serialize_to_request(
        {"TopicArn": "t", "PublishBatchRequestEntries": entries}, SNS_MODEL.operation_model("PublishBatch")
    )
    TEST.send(urlencode(request["body"]).encode())
    decoded = TEST.calls[0].publish_batch_request_entries[0].message_attributes or {}
    assert decoded == {name: Value("x", *pair) for name, pair in values.items()}


@given(st.dictionaries(TEXT, TEXT, max_size=3))
@example({"]]>": " <a>&amp;\r\n"})
def test_sns_responses_in_botocore(attributes):
    TEST.outcome = {"Attributes": attributes}
    response = TEST.send(b"Action=GetTopicAttributes&Attributes=")
    assert parse_sns("GetTopicAttributes", response)["Attributes"] == attributes


def test_sns_batch_result_in_botocore():
    failed = {"Id": "b", "Code": "InvalidParameter", "SenderFault": True}
    TEST.outcome = {"Successful": [{"Id": "a"}], "Failed": [failed]}
    parsed = parse_sns("PublishBatch", TEST.send(b"Action=PublishBatch&PublishBatchRequestEntries="))
    assert {name: parsed[name] for name in TEST.outcome} == TEST.outcome


def test_sqs_lists_and_maps_are_flat_in_xml():
    TEST.outcome = {"Messages": [{"Body": "\0", "MessageAttributes": {"k": {"BinaryValue": b"\xff"}}}, {}]}
    assert (
        "<BatchResult><Message><Body>\ufffd</Body><MessageAttribute><Name>k</Name><Value><BinaryValue>/w=="
        "</BinaryValue></Value></MessageAttribute></Message><Message></Message></BatchResult>"
    ) in TEST.send(b"Action=Batch", b"/q").body.decode()


@pytest.mark.parametrize(
    ("form", "code"),
    [
        (b"", "MissingAction"),
        (b"Action=%00%3C", "InvalidAction"),
        (b"Action=Batch", "MissingParameter"),
        (b"Action=PublishBatch", "InvalidParameter"),
        (b"Action=Batch&QueueUrl=%FF", "MalformedQueryString"),
        (b"Action=Batch&QueueUrl=100%", "MalformedQueryString"),
        (b"Action=Batch&QueueUrl=a&QueueUrl=b", "MalformedQueryString"),
        (b"Action=Batch&QueueUrl=a&QueueUrl.1=b", "MalformedQueryString"),
        (b"Action=Batch" + b"&a" * 2001, "MalformedQueryString"),
        (b"Action=Batch&QueueUrl=q&Tag.1.Key=k", "InvalidParameterValue"),
        (b"Action=Batch&QueueUrl=q&AttributeName.1=a&AttributeName.x=b", "InvalidParameterValue"),
        (
            b"Action=Batch&QueueUrl=q&BatchRequestEntry.Id=a&BatchRequestEntry.DelaySeconds=x",
            "InvalidParameterValue",
        ),
    ],
    ids=lambda value: value[:60],
)
def test_bad_query_requests(form, code):
    response = TEST.send(form)
    assert (response.status, ElementTree.fromstring(response.body).findtext(".//{*}Code")) == (400, code)


@pytest.mark.parametrize(
    ("body", "shape"),
    [
        (b"", "MissingRequiredParameterException"),
        (b'{"QueueUrl": 1}', "InvalidParameterValueException"),
        (b'{"QueueUrl": "\xff"}', "SerializationException"),
        (b'{"x":' + b"[" * 100_000, "SerializationException"),
    ],
    ids=["empty", "type", "encoding", "nesting"],
)
def test_bad_json_requests(body, shape):
    response = TEST.send_json("Batch", body)
    assert (response.status, json.loads(response.body)["__type"]) == (400, f"com.amazonaws.sqs#{shape}")


@pytest.mark.parametrize(
    ("error", "status", "code"),
    [
        (errors.NotFound, 400, b"AWS.SimpleQueueService.NonExistentQueue;Sender"),
        (errors.PermissionDenied, 403, b"AccessDenied;Sender"),
        (errors.Overloaded, 403, b"RequestThrottled;Receiver"),
        (errors.NotLeader, 503, b"ServiceUnavailable;Receiver"),
        (errors.OutcomeUnknown, 503, b"ServiceUnavailable;Receiver"),
        (errors.RecordTooLarge, 400, b"InvalidParameterValue;Sender"),
    ],
)
def test_broker_errors(error, status, code):
    TEST.outcome = Promise()
    TEST.outcome.reject(error("why"))
    response = TEST.send_json("Batch", b'{"QueueUrl": "q"}')
    assert (response.status, json.loads(response.body)["message"]) == (status, "why")
    assert b"x-amzn-query-error: %s\r\n" % code in response.headers


def test_a_disconnect_abandons_the_promise():
    TEST.outcome = Promise()
    assert TEST.send(b"Action=Batch", b"/q") is None
    TEST.request.http.cancel()
    assert TEST.outcome.abandoned


@pytest.mark.parametrize(
    ("headers", "endpoint"),
    [
        ({"host": b"plait_1:80"}, "http://plait_1:80"),
        ({"host": b"[::1]:9", "x_forwarded_proto": b"https"}, "https://[::1]:9"),
        ({"host": b"a/\xff"}, "http://127.0.0.1:9324"),
        ({}, "http://127.0.0.1:9324"),
    ],
)
def test_queue_urls_follow_the_host(headers, endpoint):
    TEST.send_json("Batch", b'{"QueueUrl": "q"}', **headers)
    assert TEST.request.queue_url("q") == f"{endpoint}/123456789012/q"


def test_arns_have_the_signed_region():
    credential = b"AWS4-HMAC-SHA256 Credential=key/20260101/eu-west-2/sqs/aws4_request"
    TEST.send_json("Batch", b'{"QueueUrl": "q"}', authorization=credential)
    assert TEST.request.arn("sqs", "q") == "arn:aws:sqs:eu-west-2:123456789012:q"
