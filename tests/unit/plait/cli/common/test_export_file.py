"""An exported file reads as it was written, or is refused with its cause."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from plait import Received
from plait.cli.common.export_file import Exported, ExportEncoder, ExportReader, Start
from plait.cli.common.message_format import LineInvalid, parse_line
from plait.wire.batch import Record, packed_headers

MESSAGES = [
    Exported(0, 1_000, None, "café {}".encode(), [("b", b"1"), ("a", None)]),
    Exported(0, -1, b"\xff", b"\x00\xfe", []),
    Exported(1, 3_000, b"k", None, [("c", b"\xff")]),
]


def encoded(messages: list[Exported]) -> bytes:
    encoder = ExportEncoder()
    lines = [encoder.first_line(Start("orders", 2))]
    for offset, each in enumerate(messages):
        record = Record(offset, each.timestamp_ms, each.key, each.value, packed_headers(each.headers))
        lines.append(encoder.line(Received(record, each.partition)))
    return b"".join([*lines, encoder.last_line()])


CLEAN = encoded(MESSAGES)
LINES = CLEAN.splitlines(keepends=True)


async def read(folder: Path, data: bytes, is_edited: bool = False) -> list[Exported]:
    (folder / "export").write_bytes(data)
    messages = []
    with (folder / "export").open("rb") as file:
        reader = ExportReader(file.fileno(), is_edited=is_edited)
        while (lines := await reader.next()) is not None:
            messages += [message for _, message in lines]
    return messages


@pytest.mark.parametrize(
    "data",
    [
        CLEAN,
        b"\xef\xbb\xbf" + CLEAN.replace(b"\n", b"\r\n"),
        CLEAN.rstrip(),
        b"\n" + CLEAN.replace(b"\n", b" \n\n"),
        "\n".join(json.dumps(json.loads(line)) for line in LINES).encode(),
    ],
    ids=["clean", "notepad", "no last newline", "blank lines", "spaces and escapes"],
)
async def test_another_spelling_gives_the_same_messages(tmp_path: Path, data: bytes) -> None:
    assert await read(tmp_path, data) == MESSAGES


async def test_a_file_that_is_cut_at_any_byte_is_refused(tmp_path: Path) -> None:
    for size_bytes in range(len(CLEAN) - 1):
        with pytest.raises(LineInvalid, match=r"cut off|truncated|empty"):
            await read(tmp_path, CLEAN[:size_bytes])


@pytest.mark.parametrize(
    ("data", "cause", "edited_count"),
    [
        (b"".join(LINES[1:]), "lacks its first line", 3),
        (b"".join(LINES[:-1]), "cut off after line 4", 3),
        (b"".join([LINES[0], *LINES[2:]]), "has 2 messages, but line 4 says that 3", 2),
        (b"".join([LINES[0], LINES[2], LINES[1], *LINES[3:]]), "checksum in line 5", 3),
        (CLEAN.decode("cp1252").encode(), "another encoding", 3),
        (CLEAN.replace(b"3000", b"3001"), "checksum", 3),
        (CLEAN + CLEAN, "line 6 follows the export's last line", 6),
        (LINES[0] + CLEAN, "line 2 begins another export", 3),
    ],
    ids=["no first", "no last", "removed", "reordered", "mojibake", "changed", "joined", "restarted"],
)
async def test_an_edit_needs_consent(tmp_path: Path, data: bytes, cause: str, edited_count: int) -> None:
    with pytest.raises(LineInvalid, match=f"{cause}.*--edited"):
        await read(tmp_path, data)
    assert len(await read(tmp_path, data, is_edited=True)) == edited_count


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (CLEAN.decode().encode("utf-16"), "UTF-16"),
        (CLEAN.decode().encode("cp1252"), "line 2 is not UTF-8"),
        (CLEAN.replace(b'"partitions":2', b'"partitions":0'), 'line 1 is not a valid "export" line'),
        (CLEAN.replace(b'"key":', b'"kye":'), "line 4 .* unknown field 'kye'"),
    ],
    ids=["utf-16", "cp1252", "first line", "field"],
)
async def test_an_unreadable_line_is_refused_even_with_consent(tmp_path: Path, data: bytes, cause: str) -> None:
    with pytest.raises(LineInvalid, match=cause):
        await read(tmp_path, data, is_edited=True)


def test_publish_names_the_command_for_an_export() -> None:
    with pytest.raises(LineInvalid, match="plait queue import"):
        parse_line(LINES[0], 1)
