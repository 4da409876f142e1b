"""Error replies, and their translation from Plait's errors."""

from __future__ import annotations

from plait.wire.errors import PermissionDenied, PlaitError, StorageFull, WrongKind
from plait.wire.quotas import STORED_BYTES, quota_of

SYNTAX = "syntax error"
NOT_AN_INTEGER = "value is not an integer or out of range"
WRONG_TYPE = "Operation against a key holding the wrong kind of value"


class RedisError(Exception):
    """An error reply. Its string is the line that the client gets, as in "ERR syntax error"."""

    def __init__(self, message: str, code: str = "ERR", *, limit: str = "") -> None:
        """`limit` names the limit that was reached, for the metric."""
        super().__init__(f"{code} {message}")
        self.message = message
        self.code = code
        self.limit = limit


def text(argument: bytes) -> str:
    """Decode an argument for an error message. The reply has the original bytes, even if they are not UTF-8."""
    return argument.decode(errors="surrogateescape")


def wrong_arity(name: str) -> RedisError:
    return RedisError(f"wrong number of arguments for '{name.lower().replace(' ', '|')}' command")


def translate(error: PlaitError) -> RedisError:
    if isinstance(error, WrongKind):
        return RedisError(WRONG_TYPE, "WRONGTYPE")
    if isinstance(error, PermissionDenied):
        return RedisError(error.message, "NOPERM")
    if isinstance(error, StorageFull):
        return RedisError(error.message, "OOM")
    if quota := quota_of(error):
        return RedisError(error.message, "OOM" if quota == STORED_BYTES else "ERR")
    if error.retriable and not error.unknown:
        return RedisError(error.message, "TRYAGAIN")
    return RedisError(str(error))
