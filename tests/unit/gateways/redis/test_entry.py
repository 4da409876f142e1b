"""The mapping between stream entries and records."""

from hypothesis import example, given
from hypothesis import strategies as st

from plait.wire.batch.builder import packed_headers
from plait.wire.batch.records import read_headers
from plait.wire.mapping.redis import to_fields, to_record

SPECIAL = [b"data", b"__data__", b"plait.key", b"redis.body", b"redis.packed", b"redis.field.a", b"", b"\xff"]
NAMES = st.sampled_from([*SPECIAL, b"plait.dead-letter.reason", b"a"]) | st.binary(max_size=3)


@given(st.lists(st.tuples(NAMES, st.binary(max_size=3)), min_size=1, max_size=5))
@example([(b"a", b"1")] * 1_024)
def test_any_field_list_survives(pairs):
    fields = [each for pair in pairs for each in pair]
    assert to_fields(*to_record(fields)) == fields


def test_fields_become_body_headers_and_key():
    key, body, headers = to_record([b"data", b"x", b"a", b"1", b"plait.delay", b"5", b"plait.key", b"k"])
    assert (key, body, read_headers(headers)) == (b"k", b"x", (("a", b"1"), ("redis.field.plait.delay", b"5")))


def test_false_markers_from_another_protocol_are_ignored():
    headers = packed_headers([("redis.packed", b""), ("redis.body", b"x"), ("amqp.properties", b""), ("a", None)])
    assert to_fields(None, b"text", headers) == [b"data", b"text", b"a", b""]
    assert to_fields(None, None, packed_headers([])) == [b"data", b""]


def test_header_from_another_protocol_does_not_hide_the_body():
    headers = packed_headers([("data", b"1"), ("__data__", b"2")])
    renamed = [b"redis.header.data", b"1", b"redis.header.__data__", b"2"]
    assert to_fields(None, b"body", headers) == [b"data", b"body", *renamed]
    assert to_fields(None, None, headers) == renamed
