"""The state machine of Redis strings frees the values that no request can read any more."""

from unittest.mock import patch

from node.redis_strings import index
from node.redis_strings.operations import Command, Operation, Value, encode_command
from node.redis_strings.state import PINNED_MS, TIME, StringState, offsets_of
from replication.machine.interface import run_steps

LARGE = bytes(100_000)


def apply(state, now_ms, command):
    encoded, *values = encode_command(command)
    for value in values:
        state.apply_value(state.next_offset, offsets_of(len(value)))
    return state.apply_command(0, TIME.pack(now_ms) + encoded)


def test_a_returned_value_stays_readable_for_retries_and_is_then_freed():
    state = StringState()
    apply(state, 0, Command((1, 1), [Operation("set", ["key"], [Value(LARGE)])]))
    delete = Command((1, 2), [Operation("delete", ["key"], wants_previous=True)])
    first = apply(state, 0, delete)
    assert apply(state, PINNED_MS - 1, delete) == first
    apply(state, PINNED_MS - 1, Command(None))
    assert (state.freed_bytes, bool(state.live_entries())) == (0, True)
    apply(state, PINNED_MS, Command(None))
    assert (state.freed_bytes, list(state.live_entries())) == (len(LARGE), [])


def test_a_value_whose_command_was_lost_is_freed_by_the_next_command():
    state = StringState()
    state.apply_value(1, 5)
    assert list(state.live_entries()) == [(1, 5)]
    apply(state, 0, Command(None))
    assert list(state.live_entries()) == []


def test_an_import_does_not_replace_what_a_client_has_written():
    state = StringState()
    apply(state, 0, Command((1, 1), [Operation("set", ["key"], [Value(b"new")])]))
    apply(state, 0, Command((1, 2), [Operation("set", ["key"], [Value(b"old")])], is_import=True))
    assert state.index.get("key").data == b"new"


def test_a_rewind_keeps_the_remaining_time_of_a_pin():
    state, jump_ms = StringState(), 10**10
    apply(state, jump_ms, Command((1, 1), [Operation("set", ["key"], [Value(LARGE)])]))
    apply(state, jump_ms, Command((1, 2), [Operation("get", ["key"])]))
    apply(state, jump_ms, Command(None, rewind_to_ms=1_000))
    assert (state.log_time_ms, state.unpin_ms) == (1_000, 1_000 + PINNED_MS)


def test_a_rewind_reads_no_string_and_its_result_does_not_depend_on_when_it_is_finished():
    jump_ms = 10**10
    prompt, late = states = StringState(), StringState()
    for state in states:
        for number in range(20):
            state.index.put(f"key{number}", Value(b"", deadline_ms=jump_ms + 500 + number))
    for now_ms, to_ms in ((jump_ms, 10**8), (10**8, 1_000)):
        for state in states:
            with patch.object(index, "_decode", side_effect=AssertionError):
                apply(state, now_ms, Command(None, rewind_to_ms=to_ms))
            state.index.put("key1", Value(b"", deadline_ms=to_ms + 900))
        run_steps(prompt.finish_rewind())
    assert [late.index.get(name).deadline_ms for name in ("key1", "key2")] == [1_900, 1_502]
    assert run_steps(late.snapshot()) == run_steps(prompt.snapshot())
    assert len(list(late.finish_rewind())) == 18
    assert late.due_ms == prompt.due_ms == 1_500
