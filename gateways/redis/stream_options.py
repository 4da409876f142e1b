"""Parsing of the options of XADD and XTRIM."""

from __future__ import annotations

from msgspec import Struct

from gateways.redis.arguments import integer
from gateways.redis.errors import SYNTAX, RedisError
from gateways.redis.stream_ids import parse_id
from node.broker.redis.streams import Trim

REFERENCE_POLICIES = (b"KEEPREF", b"DELREF", b"ACKED")
APPROXIMATE_LIMIT = 10_000
"""The most entries that a trim with `~` removes if it has no LIMIT, as in Redis."""


class WriteOptions(Struct):
    end: int = 2
    """The position of the first argument that is not an option."""
    trim: Trim | None = None
    create: bool = True
    producer: bytes = b""
    token: bytes = b""
    """Empty for IDMPAUTO."""


def parse_options(args: list[bytes], is_add: bool) -> WriteOptions:
    """Raises RedisError."""
    options, at = WriteOptions(), 2
    trim: Trim | None = None
    limit: int | None = None
    ref: int | None = None
    while at < len(args):
        word, left = args[at].upper(), len(args) - at - 1
        if word in (b"MAXLEN", b"MINID") and left:
            if trim is not None:
                raise RedisError(f"{SYNTAX}, MAXLEN and MINID options at the same time are not compatible")
            at += 2 if left > 1 and args[at + 1] in (b"~", b"=") else 1
            trim = _threshold(word, args[at], approximate=args[at - 1] == b"~")
        elif word == b"LIMIT" and left:
            at += 1
            limit = _not_negative(args[at], "LIMIT")
        elif word in REFERENCE_POLICIES and ref is None:
            ref = REFERENCE_POLICIES.index(word)
        elif not is_add:
            raise RedisError(SYNTAX)
        elif word == b"NOMKSTREAM":
            options.create = False
        elif (word == b"IDMP" and left > 1) or (word == b"IDMPAUTO" and left):
            at += _parse_idempotence(options, word.decode(), args[at + 1 : at + 3])
        else:
            break
        at += 1
    options.end = at
    if limit and trim is None:
        raise RedisError(f"{SYNTAX}, LIMIT cannot be used without specifying a trimming strategy")
    if trim is None and not is_add:
        raise RedisError(f"{SYNTAX}, XTRIM must be called with a trimming strategy")
    if limit is not None and not (trim and trim.approximate):
        raise RedisError(f"{SYNTAX}, LIMIT cannot be used without the special ~ option")
    if trim is not None:
        limit = APPROXIMATE_LIMIT if limit is None and trim.approximate else limit
        options.trim = Trim(trim.max_length, trim.min_id, trim.approximate, limit or 0, ref or 0)
    return options


def _threshold(word: bytes, argument: bytes, approximate: bool) -> Trim:
    if word == b"MINID":
        return Trim(None, parse_id(argument), approximate)
    return Trim(_not_negative(argument, "MAXLEN"), None, approximate)


def _not_negative(argument: bytes, name: str) -> int:
    if (value := integer(argument)) < 0:
        raise RedisError(f"The {name} argument must be >= 0.")
    return value


def _parse_idempotence(options: WriteOptions, word: str, values: list[bytes]) -> int:
    """Store the arguments of IDMP or IDMPAUTO, and return their number."""
    if options.producer:
        raise RedisError(f"{SYNTAX}, IDMP/IDMPAUTO specified multiple times")
    if not values[0]:
        raise RedisError(f"{SYNTAX}, {word} requires a non-empty producer ID")
    options.producer = values[0]
    if word == "IDMPAUTO":
        return 1
    if not values[1]:
        raise RedisError(f"{SYNTAX}, IDMP requires a non-empty idempotent ID")
    options.token = values[1]
    return 2
