"""Error replies, and their translation from Plait's errors."""

from __future__ import annotations

from plait.wire.errors import PermissionDenied, PlaitError, StorageFull, WrongKind

SYNTAX = "ERR syntax error"
NOT_AN_INTEGER = "ERR value is not an integer or out of range"
WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"


class RedisError(Exception):
    """An error reply. `message` begins with the code, as in "ERR syntax error"."""

    def __init__(self, message: str, limit: str = "") -> None:
        """`limit` names the limit that was reached, for the metric."""
        super().__init__(message)
        self.message = message
        self.limit = limit


def text(argument: bytes) -> str:
    """Decode an argument for an error message. The reply has the original bytes, even if they are not UTF-8."""
    return argument.decode(errors="surrogateescape")


def wrong_arity(name: str) -> RedisError:
    return RedisError(f"ERR wrong number of arguments for '{name.lower().replace(' ', '|')}' command")


def translate(error: PlaitError) -> RedisError:
    if isinstance(error, WrongKind):
        return RedisError(WRONG_TYPE)
    if isinstance(error, PermissionDenied):
        return RedisError(f"NOPERM {error.message}")
    if isinstance(error, StorageFull):
        return RedisError(f"OOM {error.message}")
    if error.retriable and not error.unknown:
        return RedisError(f"TRYAGAIN {error.message}")
    return RedisError(f"ERR {error}")
