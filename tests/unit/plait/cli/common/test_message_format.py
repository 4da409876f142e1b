"""Conversion between messages and the CLI's input and output lines."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait import Message, Received
from plait.cli.common.message_format import LineInvalid, LineReader, parse_line, to_json_line
from plait.wire.batch import BatchBuilder, encode_batch, iterate

VALUES = st.one_of(st.binary(max_size=40), st.text(max_size=20).map(str.encode))
HEADERS = st.dictionaries(st.text(max_size=8), VALUES, max_size=3)


def received(value: bytes, key: bytes | None, headers: dict[str, bytes]) -> Received:
    builder = BatchBuilder()
    builder.append(value, key, list(headers.items()), timestamp_ms=1_000)
    (record,) = iterate(builder.build())
    return Received(record, 3)


@given(VALUES, st.none() | VALUES, HEADERS)
def test_publish_accepts_consume_output(value: bytes, key: bytes | None, headers: dict[str, bytes]) -> None:
    message = parse_line(to_json_line(received(value, key, headers)), 1)
    assert (message.value, message.key, message.timestamp_ms) == (value, key, 1_000)
    assert dict(message.headers or ()) == headers


@pytest.mark.parametrize(
    ("line", "value"),
    [
        (b'{"value": "text"}', b"text"),
        (b'{"value": {"a": [1, null]}}', b'{"a":[1,null]}'),
        (b'{"value": 5}', b"5"),
        (b'{"value": 0.12345678901234567890123 }', b"0.12345678901234567890123"),
        (b'{"value": [1.10, 1E999, -0, 123456789012345678901234]}', b"[1.10,1E999,-0,123456789012345678901234]"),
        (b'{"value": {"a": 1, "a": "b c"}}', b'{"a":1,"a":"b c"}'),
        (b'{"value": {"base64": "/w=="}}', b'{"base64":"/w=="}'),
        (b'\xef\xbb\xbf{"value": "after a BOM"}', b"after a BOM"),
        (b'{"value_base64": "/w=="}', b"\xff"),
    ],
)
def test_a_value_is_text_or_any_json(line: bytes, value: bytes) -> None:
    assert parse_line(line, 1).value == value


@pytest.mark.parametrize(
    "line",
    [
        b"",
        b"plain",
        b"[]",
        b"{}",
        b'{"value": 1, "value": 2}',
        b'{"value": "x", "value_base64": "/w=="}',
        b'{"value_base64": 5}',
        b'{"value": ["\xff"]}',
        b'{"value": "\\ud800"}',
        b'{"value": "x", "headers": {"a": {"base64": 5}}}',
        b'{"value": "x", "timestamp_ms": -2}',
        pytest.param(b'{"value": %b%b}' % (b"[" * 1_000_000, b"]" * 1_000_000), id="deep nesting"),
        b'{"value_base64": "?"}',
        b'{"value": "x", "headers": 3}',
        b'{"value": "x", "timestamp_ms": "now"}',
    ],
)
def test_invalid_line_is_reported_by_number(line: bytes) -> None:
    with pytest.raises(LineInvalid, match="line 12 is"):
        parse_line(line, 12)


def test_a_message_needs_no_key_and_no_headers() -> None:
    batch = encode_batch([b"one"], 1_000)
    (record,) = iterate(batch)
    assert to_json_line(Received(record, 0)) == b'{"partition":0,"offset":0,"timestamp_ms":1000,"value":"one"}'
    assert isinstance(parse_line(b'{"value":"one"}', 1), Message)


async def test_lines_are_reassembled_across_reads() -> None:
    reading, writing = os.pipe()
    lines = LineReader(reading)
    os.write(writing, b"one\ntw")
    assert await lines.next() == [b"one"]
    os.write(writing, b"o\r\n\nthree")
    assert await lines.next() == [b"two", b""]
    os.close(writing)
    assert await lines.next() == [b"three"]
    assert await lines.next() is None
    os.close(reading)


@pytest.mark.parametrize("end", [b"", b"\n"])
async def test_overlong_line_is_refused_by_number(
    end: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("plait.cli.common.message_format.READ_BYTES", 4)
    monkeypatch.setattr("plait.cli.common.message_format.LINE_BYTES_MAX", 10)
    (tmp_path / "lines").write_bytes(b"0123456789\n0123456789a" + end)
    with (tmp_path / "lines").open("rb") as file:
        lines = LineReader(file.fileno())
        assert await lines.next() == [b"0123456789"]
        with pytest.raises(LineInvalid, match="line 2 is longer than 10 bytes"):
            await lines.next()
