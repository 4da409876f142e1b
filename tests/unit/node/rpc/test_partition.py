"""Encoding of partition RPCs."""

from __future__ import annotations

import pytest

from node.rpc.partition import CommandRpc, SettleLeasesRpc
from tests.partition_commands import Command


@pytest.mark.parametrize(
    "command",
    [
        [Command.ACK, "", [(7, 0, 9)]],
        [Command.RETURN, "billing", [(7, 0, 9), (8, 10, 10)], 250],
        [Command.EXTEND, "", [(7, 0, 9)], 30_000],
    ],
)
def test_settle_request_round_trips(command: list[object]) -> None:
    request = SettleLeasesRpc(command)
    payload = b"".join(bytes(part) for part in request.encode_request()[1])
    read = SettleLeasesRpc.decode_request(request.encode_request()[0], memoryview(payload))
    kind, subscription, items, *rest = command
    assert isinstance(items, list)
    assert read.command == [kind, subscription, [list(item) for item in items], *rest]


def test_command_and_result_round_trip() -> None:
    request = CommandRpc([Command.TRIM, 7])
    payload = b"".join(bytes(part) for part in request.encode_request()[1])
    assert CommandRpc.decode_request(request.encode_request()[0], memoryview(payload)).command == [Command.TRIM, 7]
    words, parts = CommandRpc.encode_response([3, {"lost": [[1, 2]]}])
    assert CommandRpc.decode_response(words, memoryview(b"".join(bytes(part) for part in parts))) == [
        3,
        {"lost": [[1, 2]]},
    ]
