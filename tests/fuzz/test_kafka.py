"""Fuzz the Kafka parser: any input is decoded or refused, in bounded time and memory."""

import random
import re
from collections import deque

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gateways.kafka.codec import Malformed, compile_decoder, compile_encoder, compile_step_decoder
from gateways.kafka.frames import FrameSplitter
from gateways.kafka.handlers import HANDLERS
from gateways.kafka.limits import ELEMENTS_MAX
from gateways.kafka.schema import parse_table
from replication.machine.interface import run_steps
from replication.runtime.pacing import LONG_STEP_ITEMS
from tests.integration.kafka.raw import encode_request
from tests.unit.gateways.kafka.messages import random_message
from tests.unit.gateways.kafka.scripted import Scripted

VERSIONS = st.sampled_from([(api, version) for api in HANDLERS for version in api.versions])
LENGTHS = st.sampled_from([b"\0", b"\xff", b"\xff\xff", b"\x7f\xff\xff\xff", b"\xff\xff\xff\xff\x0f", b"\x80" * 6])
EDITS = st.lists(st.tuples(st.integers(0, 500), st.integers(0, 4), LENGTHS | st.binary(max_size=4)), max_size=3)


def request(api, version, seed):
    return encode_request(api, version, random_message(random.Random(seed), api.request, version))


@settings(max_examples=1000)
@given(VERSIONS, st.integers(), EDITS, st.booleans())
def test_a_damaged_request_is_handled_or_closes_the_connection(kind, seed, edits, login_required):
    frame = bytearray(request(*kind, seed)[4:])
    for position, size, replacement in edits:
        frame[position % len(frame) : position % len(frame) + size] = replacement
    test = Scripted(HANDLERS, login_required)
    test.session.receive(len(frame).to_bytes(4) + frame)
    test.driver.on_internal_error.assert_not_called()
    assert len(test.started) + test.session.closing == 1
    assert test.started or edits or login_required
    assert not login_required or all(each.api.key in (17, 18, 36) for each, _ in test.started)


@given(VERSIONS, st.integers(), st.integers(1, 2000))
def test_a_truncated_request_is_refused(kind, seed, cut):
    frame = request(*kind, seed)[4:]
    frame = frame[: cut % len(frame)]
    test = Scripted(HANDLERS)
    test.session.receive(len(frame).to_bytes(4) + frame)
    test.driver.on_internal_error.assert_not_called()
    assert test.session.closing


@given(st.lists(st.binary(max_size=200), max_size=8), st.integers(1, 300))
def test_frames_do_not_depend_on_how_the_stream_is_split(frames, size):
    data = b"".join(len(frame).to_bytes(4) + frame for frame in frames)
    splitter, found = FrameSplitter(200), deque()
    for start in range(0, len(data), size):
        splitter.split(data[start : start + size], found)
    assert (list(found), splitter.pending_bytes) == (frames, 0)


def test_the_element_limit_covers_nested_arrays_together():
    fields = parse_table("outer []\n  inner []int8")
    data = b"".join(
        compile_encoder(fields, 0, True)({"outer": [{"inner": [0] * (ELEMENTS_MAX // 2)}] * 2}, bytearray())
    )
    with pytest.raises(Malformed, match="array elements"):
        compile_decoder(fields, 0, True)(memoryview(data), 0)
    with pytest.raises(Malformed, match="array elements"):
        run_steps(compile_step_decoder(fields, 0, True)(memoryview(data), 0))


def test_unknown_tagged_fields_are_skipped():
    newer, older = parse_table("a string tag=0\nb int32 tag=200"), parse_table("b int32 tag=200")
    data = b"".join(compile_encoder(newer, 0, True)({"a": "new", "b": 7}, bytearray()))
    assert vars(compile_decoder(older, 0, True)(memoryview(data), 0)) == {"b": 7}


@settings(max_examples=100)
@given(VERSIONS, st.integers(), EDITS)
def test_decoding_in_steps_gives_the_same_message_or_error(kind, seed, edits):
    api, version = kind
    schema = api.request, version, version in api.flexible
    message = random_message(random.Random(seed), api.request, version)
    data = bytearray().join(compile_encoder(*schema)(message, bytearray()))
    for position, size, replacement in edits:
        start = position % (len(data) + 1)
        data[start : start + size] = replacement

    def outcome(decode):
        try:
            return re.sub("<memory at .*?>", "", repr(decode(memoryview(data), 0)))
        except Malformed as error:
            return str(error)

    in_steps = compile_step_decoder(*schema)
    assert outcome(lambda *given: run_steps(in_steps(*given))) == outcome(compile_decoder(*schema))


def test_a_decoding_step_covers_nested_arrays_together():
    fields = parse_table("outer []\n  inner []int8")
    message = {"outer": [{"inner": [0] * (LONG_STEP_ITEMS // 2)}] * 6}
    data = b"".join(compile_encoder(fields, 0, True)(message, bytearray()))
    assert len(list(compile_step_decoder(fields, 0, True)(memoryview(data), 0))) == 3
