"""Long polls that notify readers of a seek."""

from __future__ import annotations

import pytest

from node.coordinator import seek_watchers
from node.coordinator.offsets import CommitOffsets, OffsetStore, decode_command, encode_command
from node.coordinator.seek_watchers import Position, SeekWatchers
from plait.wire.errors import LimitReached, NotLeader, StaleGeneration
from replication.machine.interface import run_steps
from replication.runtime.promise import Promise

PLACE = ("billing", 7)


class Waits:
    """Seek watchers with their offset store."""

    def __init__(self) -> None:
        self.positions = OffsetStore()
        self.index = 0
        self.waits = SeekWatchers(
            lambda name, topic: Position(
                self.positions.seek_epoch(name, topic), self.positions.positions(name, topic)
            )
        )

    def ask(self, known: int, until_ns: int = 100) -> Promise[Position]:
        promise: Promise[Position] = Promise()
        self.waits.watch(PLACE, known, until_ns, 0, promise)
        return promise

    def commit(self, offset: int, sought: int = -1, *, is_seek: bool = False) -> int:
        self.index += 1
        command = CommitOffsets(*PLACE, ((0, offset),), 5, sought, is_seek)
        assert decode_command(encode_command(command)) == command
        self.positions.apply_command(self.index, encode_command(command))
        if is_seek:
            self.waits.notify(PLACE)
        return self.index


def test_watcher_with_the_current_epoch_waits_for_the_next_seek() -> None:
    it = Waits()
    it.commit(9, 0)
    first, second = it.ask(0), it.ask(0)
    assert not first.done
    sought = it.commit(3, is_seek=True)
    assert first.result() == second.result() == Position(sought, [(0, 3)])
    assert it.ask(0).result().seek_epoch == sought
    assert not it.ask(sought).done


def test_commit_with_a_stale_seek_epoch_is_rejected() -> None:
    it = Waits()
    it.commit(9, 0)
    sought = it.commit(3, is_seek=True)
    with pytest.raises(StaleGeneration) as refused:
        it.commit(10, 0)
    assert refused.value.details == {"sought": True}
    assert it.positions.positions(*PLACE) == [(0, 3)]
    it.commit(4, sought)
    restored = run_steps(OffsetStore.from_snapshot(run_steps(it.positions.snapshot())))
    assert run_steps(restored.snapshot()) == run_steps(it.positions.snapshot())
    assert (restored.seek_epoch(*PLACE), restored.positions(*PLACE)) == (sought, [(0, 4)])


def test_watch_ends_on_timeout_or_leadership_loss(monkeypatch: pytest.MonkeyPatch) -> None:
    it = Waits()
    short, long = it.ask(0, 50), it.ask(0, 100)
    assert it.waits.next_ns == 50
    it.waits.expire(60)
    assert (short.result(), long.done) == (Position(0, []), False)
    monkeypatch.setattr(seek_watchers, "SEEK_WAITS_MAX", 1)
    assert isinstance(it.ask(0).error, LimitReached)
    it.waits.fail(NotLeader("gone"))
    assert isinstance(long.error, NotLeader)
    it.waits.notify(PLACE)


def test_abandoned_watcher_frees_its_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(seek_watchers, "SEEK_WAITS_MAX", 2)
    it = Waits()
    gone, stays = it.ask(0), it.ask(0)
    gone.abandon()
    new, refused = it.ask(0), it.ask(0)
    assert isinstance(refused.error, LimitReached)
    sought = it.commit(3, is_seek=True)
    assert stays.result().seek_epoch == new.result().seek_epoch == sought
    assert not gone.done
