"""The tagged fields of a request header."""

import pytest

from gateways.kafka.codec import Malformed
from gateways.kafka.frames import REQUEST_HEADER, decode_request
from gateways.kafka.schemas.api_versions import API_VERSIONS

HEADER = REQUEST_HEADER.pack(API_VERSIONS.key, 3, 1, 2) + b"id"
BODY = b"\x02a\x02b\x00"


def decode(rest):
    return decode_request(API_VERSIONS, 3, memoryview(HEADER + rest))


def test_unknown_tags_are_skipped():
    client, request = decode(b"\x02" + b"\x07\x03abc" + b"\x81\x01\x00" + BODY)
    assert (client, request.client_software_name, request.client_software_version) == ("id", "a", "b")


@pytest.mark.parametrize(
    ("tags", "message"),
    [(b"\x01\x07", "truncated"), (b"\xff" * 6, "longer than 5 bytes"), (b"\xff\xff\x03", "65535 tagged fields")],
)
def test_damaged_tags_are_refused(tags, message):
    with pytest.raises(Malformed, match=message):
        decode(tags)
