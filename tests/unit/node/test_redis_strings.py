"""The state machine of Redis strings frees the values that no request can read any more."""

from node.redis_strings.operations import Command, Operation, Value, encode_command
from node.redis_strings.state import PINNED_MS, TIME, StringState, offsets_of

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
