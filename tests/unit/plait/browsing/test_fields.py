"""Decoding and searching headers that no gateway wrote."""

from hypothesis import given
from hypothesis import strategies as st

from plait.browsing.fields import decode_fields
from plait.browsing.search import FIND_BYTES, Search
from plait.cli.common.message_text import describe_briefly, describe_content, table_cells
from plait.common.escaping import escape
from plait.wire.batch import Record, packed_headers

NAMES = st.sampled_from(["amqp.properties", "sqs.types", "redis.packed", "plait.cc", "plait.dead-letter.time"])
VALUES = st.none() | st.binary(max_size=12) | st.text(max_size=5).map(str.encode)


def record(value=b"", headers=()):
    return Record(0, 0, None, value, packed_headers(headers))


@given(st.lists(st.tuples(NAMES | st.text(max_size=5), VALUES), max_size=4), VALUES)
def test_any_message_is_printed_without_control_characters(headers, value):
    message = record(value, headers)
    lines = [*describe_content(message), *describe_briefly(message), *filter(None, table_cells(message).values())]
    assert [escape(line) for line in lines] == lines


def test_malformed_properties_stay_as_stored():
    [field] = decode_fields(record(headers=[("amqp.properties", b"\xff")])).shown.properties
    assert (field.name, field.value) == ("amqp.properties", b"\xff")


def test_json_keeps_its_digits_and_deep_json_its_form():
    body = b'{"a":1.10,"a":123456789012345678901,"b":"[{"}'
    assert describe_briefly(record(body)) == [
        "{",
        '  "a": 1.10,',
        '  "a": 123456789012345678901,',
        '  "b": "[{"',
        "}",
    ]
    assert describe_briefly(record(b"[" * 99 + b"]" * 99)) == ["[" * 99 + "]" * 99]


def test_text_is_found_across_pieces_and_in_escaped_json():
    assert Search(text=b"needle").matches(record(b"." * (FIND_BYTES - 3) + b"needle"))
    for text, stored in ("a & b", rb"a \u0026 b"), ("é/😀", rb"\u00E9\/\ud83d\uDE00"), ("a\\b\n", rb"a\\b\n"):
        assert Search(text=text.encode()).matches(record(stored))
        assert not Search(text=text.encode()).matches(record(stored[:-1]))
    assert Search(text="Zoë".encode()).matches(record(rb'{"name": "Zo\u00eb"}'))
    assert not Search(text=b"\x02a").matches(record(headers=[("a", b"1")]))


def test_invisible_characters_are_escaped_except_within_a_spelling():
    assert escape("a\u200f\u061c\u200b\ufeff\U000e0041b\u200d") == r"a\u200f\u061c\u200b\ufeff\U000e0041b\u200d"
    spelled = "\N{WOMAN}\u200d\N{ROCKET} \u0645\u06cc\u200c\u0631"
    assert escape(spelled) == spelled
