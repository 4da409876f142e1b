"""Expensive batches are validated in a thread, in order per client."""

from __future__ import annotations

from functools import partial

import pytest
import trio
import trio.testing

from node.records import validation
from node.records.decompress import DECODED_BYTES_MAX, INLINE_BYTES_MAX
from node.records.validation import INLINE_VALIDATE_RECORDS, BatchValidator
from plait.wire.batch import BatchBuilder, BatchLimits, read_header
from plait.wire.errors import BadRequest, BatchInvalid, InternalError, Overloaded, PlaitError, Unavailable
from replication.runtime.poller import Poller
from replication.runtime.promise import Promise
from replication.runtime.real import RealTasks


class Harness:
    """Submits batches for validation and records the order of the results."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.validator = BatchValidator(RealTasks(nursery, Poller(nursery)))
        self.told: list[str] = []
        self.allowed: dict[str, list[int]] = {}

    def submit(self, name: str, needs_bytes: int = 0, records: int = 0, size_bytes: int = 10) -> Promise[str]:
        """Validate a batch. The first letter of `name` identifies the client."""

        def work(open_bytes: int) -> str:
            self.allowed.setdefault(name, []).append(open_bytes)
            if needs_bytes > open_bytes:
                raise BatchInvalid("it is larger")
            return name

        promise = self.validator.validate(name[0], size_bytes, records, work)
        promise.then(lambda done: self.told.append(name if done.error is None else type(done.error).__name__))
        return promise


async def test_small_batch_is_validated_inline(nursery: trio.Nursery) -> None:
    harness = Harness(nursery)
    assert harness.submit("a1").done
    assert harness.allowed == {"a1": [INLINE_BYTES_MAX]}


async def test_order_is_kept_per_client_without_blocking_others(nursery: trio.Nursery) -> None:
    harness = Harness(nursery)
    large = harness.submit("a1", needs_bytes=INLINE_BYTES_MAX + 1)
    many = harness.submit("a2", records=INLINE_VALIDATE_RECORDS + 1)
    small = harness.submit("a3")
    assert harness.submit("b1").done
    assert [each.done for each in (large, many, small)] == [False] * 3
    await small.wait()
    assert harness.told == ["b1", "a1", "a2", "a3"]
    assert harness.allowed["a1"] == [INLINE_BYTES_MAX, DECODED_BYTES_MAX]
    assert harness.allowed["a2"] == [DECODED_BYTES_MAX]
    assert harness.submit("a4").done, "nothing waits any more"


async def test_invalid_batch_does_not_block_later_ones(nursery: trio.Nursery) -> None:
    harness = Harness(nursery)
    harness.submit("a1", needs_bytes=DECODED_BYTES_MAX + 1)
    await harness.submit("a2").wait()
    assert harness.told == ["BatchInvalid", "a2"]

    def refuse(_: int) -> None:
        raise BadRequest("no")

    assert isinstance(harness.validator.validate("c", 1, 0, refuse).error, BadRequest)


async def test_internal_error_fails_only_its_batch(nursery: trio.Nursery) -> None:
    harness = Harness(nursery)
    assert isinstance(harness.validator.validate("a", 1, 0, lambda _: 1 // 0).error, InternalError)
    harness.submit("a1", needs_bytes=INLINE_BYTES_MAX + 1)
    with pytest.raises(InternalError):
        await harness.validator.validate("a", 1, 0, lambda _: 1 // 0).wait()
    assert (await harness.submit("a3").wait(), harness.told) == ("a3", ["a1", "a3"])


async def test_queued_bytes_are_limited(nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(validation, "QUEUED_BYTES_MAX", 100)
    harness = Harness(nursery)
    long = partial(harness.submit, needs_bytes=INLINE_BYTES_MAX + 1)
    first, last = long("a1", size_bytes=200), long("b1", size_bytes=1)
    assert isinstance(last.error, Overloaded)
    await first.wait()
    await trio.testing.wait_all_tasks_blocked()
    await long("b2", size_bytes=200).wait()


async def test_shutdown_fails_queued_batches(nursery: trio.Nursery) -> None:
    errors: list[PlaitError | Exception | None] = []
    async with trio.open_nursery() as node:
        harness = Harness(node)
        for name in ("a1", "a2"):
            harness.submit(name, needs_bytes=INLINE_BYTES_MAX + 1).then(lambda done: errors.append(done.error))
        node.cancel_scope.cancel()
    assert [type(error) for error in errors] == [Unavailable, Unavailable]


def test_timestamps_of_many_records_are_checked_in_a_thread() -> None:
    builder = BatchBuilder(5_000)
    for _ in range(validation.INLINE_PARSE_RECORDS + 1):
        builder.append(b"x", None, b"\0", 5_000)
    batch = builder.build()
    check = partial(validation.check_batch, batch, read_header(batch), BatchLimits())
    assert check(INLINE_BYTES_MAX) == batch
    assert check(INLINE_BYTES_MAX, timestamps=range(1, 9_000)) is None
    assert check(DECODED_BYTES_MAX, timestamps=range(1, 9_000)) == batch


@pytest.mark.parametrize("codec", ["none", "lz4"])
@pytest.mark.parametrize(
    ("headers", "lacks_options"), [([], True), ([("trace", b"1")], True), ([("plait.group", b"g")], False)]
)
def test_check_notes_whether_a_record_has_options(codec, headers, lacks_options):
    builder = BatchBuilder(1_000, codec)
    builder.append(b"a value that names plait.group", headers=[("other", b"1")])
    builder.append(b"last", headers=headers)
    batch = builder.build()
    header = read_header(batch)
    assert not header.lacks_options
    validation.check_batch(batch, header, BatchLimits(), DECODED_BYTES_MAX)
    assert header.lacks_options == lacks_options
