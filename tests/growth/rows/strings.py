"""Task results of 5 KB in Redis strings, 5 GB at full size, beside a few values of 16 MiB."""

import os
from contextlib import suppress
from random import Random

SIZE = 1_000_000
VALUE_BYTES = 5_000
PIPELINE = 200


def key(number):
    return b"celery-task-meta-%036d" % number


def value(number):
    return (b"%010d" % number) * (VALUE_BYTES // 10)


def evict_from_page_cache(folder):
    """Otherwise only the large run reads from disk, and the kernel's work for that counts as growth."""
    for path in folder.rglob("*.seg"):
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def run(meter, size):
    broker, random = meter.start(), Random(0)
    client, large = broker.client(), random.randbytes(16 << 20)
    for number in range(3):
        client.set(f"large-{number}", large)

    def pipelined(numbers, add):
        for start in range(0, len(numbers), PIPELINE):
            pipeline, part = client.pipeline(transaction=False), numbers[start : start + PIPELINE]
            for number in part:
                add(pipeline, number)
            yield from zip(part, pipeline.execute(), strict=True)

    def store(pipeline, number):
        pipeline.set(key(number), value(number), ex=86_400)

    with meter.phase("Redis `SET` of a 5 KB result", size):
        assert all(reply for _, reply in pipelined(range(size), store))
    with meter.phase("Redis `SET` over a random result", size // 5):
        assert all(reply for _, reply in pipelined(random.choices(range(size), k=size // 5), store))
    meter.restart("Restart with Redis strings", size)
    client = broker.client()
    assert client.get("large-2") == large
    evict_from_page_cache(broker.log.parent)
    reads = size // 25
    with meter.phase("Redis `GET` of a random result from disk, after a crash", reads):
        replies = pipelined(random.choices(range(size), k=reads), lambda pipeline, n: pipeline.get(key(n)))
        assert all(reply == value(number) for number, reply in replies)
    with meter.phase("Redis `SCAN`, per key", size):
        assert sum(1 for _ in client.scan_iter()) == size + 3
    with meter.phase("Redis `DBSIZE`", 5_000):
        assert all(client.dbsize() == size + 3 for _ in range(5_000))
