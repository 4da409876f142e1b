"""Decodes one sample of an operation, encodes it again, and reports what other nodes and clients depend on."""

from __future__ import annotations

import dataclasses
from functools import partial
from inspect import signature

import cbor2

from cluster.catalogue.command_features import feature_to_propose
from cluster.consumer_groups.commands import decode_group_command, encode_group_command
from cluster.model.commands import decode_command, encode_command
from cluster.transactions.commands import decode_transaction_command, encode_transaction_command
from node.rpc.registry import RPC_TYPES
from node.state.commands.table import declaration_of
from plait.wire.errors import BadRequest
from plait.wire.native.parser import parse_request


def plain(value):
    """Convert to what JSON can hold. Objects with named fields become maps."""
    names = getattr(value, "_fields", getattr(value, "__struct_fields__", None))
    if dataclasses.is_dataclass(value):
        names = [each.name for each in dataclasses.fields(value)]
    if names is not None:
        return {name: plain(getattr(value, name)) for name in names}
    if isinstance(value, dict):
        return {str(key): plain(each) for key, each in value.items()}
    if isinstance(value, list | tuple | frozenset):
        return [plain(each) for each in (sorted(value) if isinstance(value, frozenset) else value)]
    if isinstance(value, bytes | memoryview):
        return value.hex()
    return value


def rpc(sample: bytes) -> dict:
    number, (fields, payload), (response_fields, response_payload) = cbor2.loads(sample)
    kind = RPC_TYPES[number]
    request = kind.decode_request(fields, memoryview(payload))
    result = kind.decode_response(response_fields, memoryview(response_payload))
    encoded = request.encode_request(), kind.encode_response(result)
    return {
        "bytes": cbor2.dumps([number, *([fields, b"".join(parts)] for fields, parts in encoded)]),
        "request": request,
        "result": result,
        "idempotent": kind.IDEMPOTENT,
        "read only": kind.READ_ONLY,
        "wait_ms": request.wait_ms,
    }


def client_request(sample: bytes) -> dict:
    head = cbor2.loads(sample)
    request, errors = parse_request(head), []
    for changed in (head[:1], *([*head[:at], -9.5, *head[at + 1 :]] for at in range(2, len(head))), head[:-1]):
        try:
            parse_request(changed)
        except BadRequest as error:
            errors.append(error.message.removesuffix("; nothing was done"))
    return {
        "bytes": cbor2.dumps(request.head()),
        "request": request,
        "read only": request.READ_ONLY,
        "errors": errors,
    }


def _command(decode, encode, sample: bytes) -> dict:
    command = decode(sample)
    return {"bytes": encode(command), "command": command}


def catalogue_command(sample: bytes) -> dict:
    return _command(decode_command, encode_command, sample) | {"since": feature_to_propose(decode_command(sample))}


def partition_command(sample: bytes) -> dict:
    """A partition command is a plain list, so its sample is only its number."""
    declared = declaration_of([cbor2.loads(sample)])
    return {
        "bytes": sample,
        "arguments": list(signature(declared.handler).parameters)[3:],
    }


FAMILIES = {
    "rpc": rpc,
    "client request": client_request,
    "catalogue command": catalogue_command,
    "group command": partial(_command, decode_group_command, encode_group_command),
    "transaction command": partial(_command, decode_transaction_command, encode_transaction_command),
    "partition command": partition_command,
}
