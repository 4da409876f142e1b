"""Copies a consistent cut of a running cluster to a backup directory."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from secrets import token_hex
from typing import BinaryIO

from plait.archive.cut import batch_pages, open_cut, state_chunks
from plait.backup_directory.files import (
    DEFINITIONS,
    FORMAT,
    MESSAGES,
    OFFSETS,
    Manifest,
    Section,
    complete,
    decode_entries,
    format_now,
    new_backup,
    write_item,
)
from plait.backup_directory.parts import offset_entries, pages, string_entries
from plait.backup_protocol.entries import QueueEntry, encode_entry, topics_of
from plait.backup_protocol.operations import Cluster, Cut, Part, StateChunk
from plait.backup_protocol.pages import PAGE_FORMAT, Page
from plait.progress import Progress
from plait.version import __version__
from plait.wire.errors import NotFound

ATTEMPTS = 5
"""How often a backup may start, which it does again if a node fails."""


async def create_backup(cluster: Cluster, directory: Path, *, skip_unavailable: bool) -> Manifest:
    """Raises PlaitError or OSError, and then leaves no files."""
    with new_backup(directory):
        for attempt in range(1, ATTEMPTS + 1):
            try:
                async with open_cut(cluster, skip_unavailable) as cut:
                    manifest = await _copy_cut(cluster, cut, directory)
                break
            except NotFound as error:
                if not error.interrupted or attempt == ATTEMPTS:
                    raise
        complete(directory, manifest)
    return manifest


async def _copy_cut(cluster: Cluster, cut: Cut, directory: Path) -> Manifest:
    started = format_now()
    encoded, _, _ = await _read(cluster, cut, cut.parts[0])
    definitions = decode_entries(encoded)
    topics = topics_of(definitions)
    counts = Counter(entry.type for entry in definitions)
    partitions = _parts(cut, "messages")
    sections = []
    ends = {}
    with (directory / MESSAGES).open("wb") as file, Progress("partitions", len(partitions)) as progress:
        for part in partitions:
            start_bytes = file.tell()
            head = await _copy_partition(cluster, cut, part, isinstance(topics[part.name], QueueEntry), file)
            sections.append(Section(part.name, part.partition, start_bytes, file.tell() - start_bytes, head.count))
            ends[part.name, part.partition] = head.end
            progress.advance(1)
    with (directory / OFFSETS).open("wb") as file:
        for part in _parts(cut, "offsets"):
            state, _, _ = await _read(cluster, cut, part)
            for entry in offset_entries(state, topics, ends):
                file.write(encode_entry(entry))
                counts["offsets"] += len(entry.offsets)
    with (directory / DEFINITIONS).open("wb") as file:
        file.write(encoded)
        for part in _parts(cut, "strings"):
            state, _, batches = await _read(cluster, cut, part)
            async for string in string_entries(state, batches):
                file.write(encode_entry(string))
                counts["string"] += 1
    counts["message"] = sum(section.messages for section in sections)
    return Manifest(
        FORMAT, token_hex(8), __version__, cut.cluster_id, started, format_now(), counts, sections, cut.omitted
    )


def _parts(cut: Cut, kind: str) -> list[Part]:
    return [part for part in cut.parts if part.kind == kind]


async def _copy_partition(cluster: Cluster, cut: Cut, part: Part, is_queue: bool, file: BinaryIO) -> StateChunk:
    snapshot, head, batches = await _read(cluster, cut, part)
    first = Page(PAGE_FORMAT, token_hex(16), is_queue, 0, [], len(snapshot), 0, b"")
    async for page in pages(first, batches, snapshot):
        write_item(file, page)
    return head


async def _read(cluster: Cluster, cut: Cut, part: Part) -> tuple[bytes, StateChunk, AsyncIterator[bytes]]:
    """Return a part's state, its first chunk, and its encoded batches."""
    chunks = [chunk async for chunk in state_chunks(cluster, cut, part)]
    batches = (page.data async for page in batch_pages(cluster, cut, part, chunks[0].start, chunks[0].end))
    return b"".join(chunk.data for chunk in chunks), chunks[0], batches
