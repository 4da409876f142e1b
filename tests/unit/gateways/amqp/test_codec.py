"""The AMQP codec, compared with pamqp and fed with malformed input."""

from collections import deque
from datetime import UTC, datetime
from decimal import Decimal

import pamqp.commands
import pamqp.encode
import pamqp.frame
import pamqp.header
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gateways.amqp import frames, methods
from gateways.amqp.codec import METHODS, decode_method, encode_method, name_of
from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.message import AMQP_PROPERTIES, envelope_of, read_incoming
from gateways.amqp.parser import CommandParser
from plait.wire.amqp.properties import decode_properties, encode_properties
from plait.wire.amqp.tables import Timestamp, decode_table, encode_table, long, short, update_table
from plait.wire.batch import Record, packed_headers

names = st.text("abcxyz-_.", min_size=1, max_size=12)
scalars = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(1 << 63), (1 << 63) - 1),
    st.floats(width=32, allow_nan=False),
    st.text(max_size=20),
    st.binary(max_size=8),
    st.integers(0, 1 << 31).map(Timestamp),
    st.integers(0, 99_999).map(lambda cents: Decimal(cents).scaleb(-2)),
)
values = st.recursive(scalars, lambda inner: st.lists(inner) | st.dictionaries(names, inner), max_leaves=6)
tables = st.dictionaries(names, values, max_size=5)


def for_pamqp(value):
    if isinstance(value, dict):
        return {name: for_pamqp(item) for name, item in value.items()}
    if isinstance(value, list):
        return [for_pamqp(item) for item in value]
    if isinstance(value, Timestamp):
        return datetime.fromtimestamp(value.seconds, UTC)
    return bytearray(value) if isinstance(value, bytes) else value


def parse(*pieces, body_bytes_max=1 << 20):
    parser, commands = CommandParser(body_bytes_max), deque()
    for piece in pieces:
        parser.parse(piece, commands)
    return [(channel, command) for channel, command, _ in commands], parser


@given(tables)
def test_tables_agree_with_pamqp(table):
    assert decode_table(pamqp.encode.field_table(for_pamqp(table))[4:]) == table
    assert pamqp.decode.field_table(long(encode_table(table)))[1] == for_pamqp(table)


def test_updating_a_table_keeps_the_bytes_of_other_entries():
    narrow = b"\1ab\xff\1bu\xff\xff"
    assert update_table(narrow + b"\1cV\1dV", {"d": True}, ("c",)) == narrow + b"\1dt\1"


@pytest.mark.parametrize("kind", METHODS.values(), ids=name_of)
def test_method_agrees_with_pamqp(kind):
    other = pamqp.commands.INDEX_MAPPING.get(kind.ID[0] << 16 | kind.ID[1])
    if other is None:
        assert kind in (methods.AccessRequest, methods.AccessRequestOk)
        return
    assert other.name.replace(".", "") == kind.__name__
    letters = [letter for reserved, letter in kind.LAYOUT if not reserved]
    for chosen in range(len(letters) + 1):  # one bit at a time
        arguments = [
            {"b": index == chosen, "s": f"s{index}", "S": b"long", "F": {"k": "v"}}.get(letter, index + 1)
            for index, letter in enumerate(letters)
        ]
        message = kind(*arguments)
        payload = encode_method(message)
        _, _, theirs = pamqp.frame.unmarshal(frames.frame(frames.METHOD, 1, payload))
        for field, value in zip(kind.__struct_fields__, arguments, strict=True):
            name = {"no_wait": "nowait", "is_global": "global_", "type": "exchange_type"}.get(field, field)
            assert getattr(theirs, name) == (value.decode() if isinstance(value, bytes) else value)
        assert decode_method(payload) == message


@given(tables, names, st.binary(max_size=300), st.integers(1, 200), st.integers(9, 400))
def test_message_survives_any_fragmentation(table, text, body, piece_bytes, frame_max):
    properties = pamqp.commands.Basic.Properties(
        content_type=text, headers=for_pamqp(table), priority=200, message_id=text, expiration="0100"
    ).marshal()
    method = methods.BasicPublish("x", text, True, False)
    data = frames.frame(frames.METHOD, 7, encode_method(method)) + frames.content(7, properties, body, frame_max)
    commands, parser = parse(*(data[at : at + piece_bytes] for at in range(0, len(data), piece_bytes)))
    [(channel, publish)] = commands
    assert (channel, publish.method, publish.properties, publish.body) == (7, method, properties, body)
    assert parser.pending_bytes == 0
    assert encode_properties(decode_properties(properties)) == properties
    record = Record(0, 0, None, body, read_incoming(properties).headers)
    assert envelope_of(record, "q").properties == properties


def test_deliver_and_confirm_agree_with_pamqp():
    basic = pamqp.commands.Basic
    expected = pamqp.frame.marshal(basic.Deliver("tag", 1 << 40, True, "x", "key"), 3)
    assert frames.deliver(3, b"tag", 1 << 40, True, short(b"x") + short(b"key")) == expected
    assert frames.confirm(3, True, 9, True) == pamqp.frame.marshal(basic.Ack(9, True), 3)
    assert frames.confirm(3, False, 9, False) == pamqp.frame.marshal(basic.Nack(9, False, False), 3)
    assert parse(frames.confirm(3, True, 9, True))[0] == [(3, methods.BasicAck(9, True))]


def test_oversized_body_is_discarded_as_it_arrives():
    start = frames.frame(frames.METHOD, 1, encode_method(methods.BasicPublish("", "q", False, False)))
    data = start + frames.content(1, b"\0\0", bytes(100_000), 4_096)
    assert parse(data[:-100], body_bytes_max=1_000)[1].pending_bytes < 5_000
    [(_, publish)], _ = parse(data, body_bytes_max=1_000)
    assert (publish.body, publish.body_bytes) == (b"", 100_000)


def test_deeply_nested_table_is_a_syntax_error():
    table = b""
    for _ in range(2_000):
        table = b"\1aF" + long(table)
    with pytest.raises(AmqpError, match="nested") as refused:
        read_incoming(encode_properties({"headers": table}))
    assert refused.value.code == Code.SYNTAX_ERROR


@settings(max_examples=500)
@given(st.sampled_from(list(METHODS)), st.binary(max_size=40))
def test_arbitrary_arguments_decode_or_are_a_syntax_error(method_id, arguments):
    payload = b"".join(number.to_bytes(2, "big") for number in method_id) + arguments
    try:
        outcome = decode_method(payload).ID
    except AmqpError as error:
        outcome = error.code
    assert outcome in (method_id, Code.SYNTAX_ERROR)


@settings(max_examples=300)
@given(
    st.lists(
        st.tuples(st.sampled_from([AMQP_PROPERTIES, "plait.routing-key", "content-type", "a" * 300]), st.binary())
    )
)
def test_any_record_gets_valid_properties(headers):
    envelope = envelope_of(Record(0, 0, b"\xff", b"", packed_headers(headers)), "q")
    decode_table(decode_properties(envelope.properties).get("headers", b""))
    assert envelope.route == short(b"") + short(envelope.routing_key.encode())
