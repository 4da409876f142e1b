"""Copies a consistent cut of a running cluster to a backup directory."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from secrets import token_hex
from typing import BinaryIO, NamedTuple

from plait.common.progress import Progress
from plait.tools.backup.archive.cut import batch_pages, open_cut, state_chunks
from plait.tools.backup.directory.files import (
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
from plait.tools.backup.directory.parts import offset_entries, pages, string_entries
from plait.version import __version__
from plait.wire.backup.entries import QueueEntry, encode_entry, topics_of
from plait.wire.backup.operations import Cluster, Cut, Part, StateChunk
from plait.wire.backup.pages import PAGE_FORMAT, PartitionPage
from plait.wire.errors import NotFound

ATTEMPTS = 5
"""The most attempts at a backup. It starts again if a node fails while it runs."""


class _PartContents(NamedTuple):
    state: bytes
    """The part's snapshot, joined from its chunks."""
    first_chunk: StateChunk
    """The first of those chunks, which also has the part's message count and offsets."""
    batches: AsyncIterator[bytes]
    """The encoded message batches, which are fetched as they are iterated."""


async def create_backup(cluster: Cluster, directory: Path, *, skip_unavailable: bool) -> Manifest:
    """Write a complete backup. Raises PlaitError or OSError, and then leaves no files."""
    with new_backup(directory):
        for attempt in range(1, ATTEMPTS + 1):
            try:
                async with open_cut(cluster, skip_unavailable) as cut:
                    manifest = await _copy_cut(cluster, cut, directory)
                break
            except NotFound as error:
                # `interrupted` means that the cut was lost, as when a node fails.
                if not error.interrupted or attempt == ATTEMPTS:
                    raise
        complete(directory, manifest)
    return manifest


async def _copy_cut(cluster: Cluster, cut: Cut, directory: Path) -> Manifest:
    started = format_now()
    definitions_part = await _read(cluster, cut, cut.parts[0])  # the definitions always come first
    definitions = decode_entries(definitions_part.state)
    topics = topics_of(definitions)
    counts = Counter(entry.type for entry in definitions)
    partitions = _parts(cut, "messages")
    sections = []
    ends = {}  # maps (name, partition) to the partition's end offset
    with (directory / MESSAGES).open("wb") as file, Progress("partitions", len(partitions)) as progress:
        for part in partitions:
            start_bytes = file.tell()
            is_queue = isinstance(topics[part.name], QueueEntry)
            summary = await _copy_partition(cluster, cut, part, is_queue, file)
            size_bytes = file.tell() - start_bytes
            sections.append(Section(part.name, part.partition, start_bytes, size_bytes, summary.count))
            ends[part.name, part.partition] = summary.end
            progress.advance(1)
    with (directory / OFFSETS).open("wb") as file:
        for part in _parts(cut, "offsets"):
            contents = await _read(cluster, cut, part)
            for entry in offset_entries(contents.state, topics, ends):
                file.write(encode_entry(entry))
                counts["offsets"] += len(entry.offsets)
    with (directory / DEFINITIONS).open("wb") as file:
        file.write(definitions_part.state)
        # Redis string keys follow the definitions in the same file.
        for part in _parts(cut, "strings"):
            contents = await _read(cluster, cut, part)
            async for string in string_entries(contents.state, contents.batches):
                file.write(encode_entry(string))
                counts["string"] += 1
    counts["message"] = sum(section.messages for section in sections)
    return Manifest(
        format=FORMAT,
        id=token_hex(8),
        plait_version=__version__,
        cluster_id=cut.cluster_id,
        started=started,
        finished=format_now(),
        counts=counts,
        partitions=sections,
        omitted=cut.omitted,
    )


def _parts(cut: Cut, kind: str) -> list[Part]:
    return [part for part in cut.parts if part.kind == kind]


async def _copy_partition(cluster: Cluster, cut: Cut, part: Part, is_queue: bool, file: BinaryIO) -> StateChunk:
    """Write a partition's pages to the file. Return the chunk that has its message count and offsets."""
    contents = await _read(cluster, cut, part)
    # A partition is stored as pages: first its batches, and then its snapshot. `pages` fills this empty template
    # with the contents of each page in turn.
    template = PartitionPage(
        format=PAGE_FORMAT,
        export_id=token_hex(16),
        is_queue=is_queue,
        previous_end=0,
        batches=[],
        snapshot_bytes=len(contents.state),
        chunk_position=0,
        chunk=b"",
    )
    async for page in pages(template, contents.batches, contents.state):
        write_item(file, page)
    return contents.first_chunk


async def _read(cluster: Cluster, cut: Cut, part: Part) -> _PartContents:
    chunks = [chunk async for chunk in state_chunks(cluster, cut, part)]
    first_chunk = chunks[0]
    batches = (page.data async for page in batch_pages(cluster, cut, part, first_chunk.start, first_chunk.end))
    return _PartContents(b"".join(chunk.data for chunk in chunks), first_chunk, batches)
