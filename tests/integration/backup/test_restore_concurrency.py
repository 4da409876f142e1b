"""A restore imports many small partitions at once, and few large ones, whose pages take memory."""

from __future__ import annotations

import trio

from plait.tools.backup.directory.files import Section
from plait.tools.backup.restore import loader


async def test_concurrency_depends_on_partition_size(autojump_clock):
    small, large = loader.SMALL_PARTITION_BYTES, loader.SMALL_PARTITION_BYTES + 1
    sections = [Section("jobs", number, 0, size, 0) for number, size in enumerate([small, large] * 50)]
    started, finished, peak = [], [], {small: 0, large: 0}

    async def work(section):
        started.append(section.partition)
        peak[section.size_bytes] = max(peak[section.size_bytes], len(started) - len(finished))
        await trio.sleep(1)
        finished.append(section.partition)

    await loader.for_each_section(sections, work)
    assert sorted(finished) == list(range(100))
    assert peak == {small: loader.SMALL_PARTITIONS_IN_FLIGHT, large: loader.PARTITIONS_IN_FLIGHT}
