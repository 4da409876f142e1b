"""Any record becomes a message that SQS can carry, and a receipt handle accepts no damage."""

from hypothesis import given, settings
from hypothesis import strategies as st

from gateways.sqs.receipts import Receipt, decode_receipt, encode_receipt
from plait.wire.batch import Record, packed_headers
from plait.wire.mapping import sqs

NAMES = st.sampled_from(["a", sqs.SQS_TYPES, sqs.MESSAGE_ID, sqs.SQS_ESCAPED, sqs.GROUP_ID]) | st.text(max_size=5)
TYPES = st.sampled_from([b'{"a":"Number"}', b'{"a":"String.\\u0000"}', b'{"a":1}', b'{"a":"\xff"}', b"[" * 5_000])
VALUES = st.none() | st.binary(max_size=8) | TYPES


@settings(max_examples=100)
@given(VALUES, VALUES, st.lists(st.tuples(NAMES, VALUES), max_size=5))
def test_any_record_becomes_a_valid_message(key, value, headers):
    message = sqs.message_of(Record(0, 0, key, value, packed_headers(headers)), "id")
    texts = [message.body.decode(), message.message_id, message.group_id]
    for name, attribute in message.attributes.items():
        assert sqs.ATTRIBUTE_NAME.fullmatch(name)
        assert sqs.DATA_TYPE.fullmatch(attribute.data_type)
        texts += attribute.data_type, "" if attribute.is_binary else attribute.value.decode()
    assert not sqs.FORBIDDEN_CHARACTER.search("".join(texts))
    stored = Record(0, 0, None, message.body, packed_headers(sqs.headers_of(message)))
    assert sqs.message_of(stored, "other") == message


def test_damaged_or_foreign_handle_is_refused():
    receipt = Receipt(7, 1, 1 << 40, 1 << 50, 1_700_000_000_000)
    handle = encode_receipt(receipt, "cluster")
    assert decode_receipt(handle, "cluster") == receipt
    assert decode_receipt(handle, "other") is None
    for at, character in enumerate(handle):
        assert decode_receipt(handle[:at], "cluster") is None
        assert decode_receipt(handle[:at] + "AB"[character == "A"] + handle[at + 1 :], "cluster") is None
