"""Storage of the access keys that AWS clients sign their requests with.

The broker needs the secret itself to verify a signature, so it cannot store a hash. Secrets never appear in
errors, listings or reprs.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import astuple, dataclass, field
from typing import Any

from cluster.model.account_commands import CreateAccessKey
from plait.wire.errors import AlreadyExists, BadRequest, LimitReached, NotFound

KEYS_PER_USER_MAX = 10

_KEY_ID = re.compile(r"[A-Z0-9]{20}")
_SECRET = re.compile(r"[A-Za-z0-9+/]{40}")


@dataclass(frozen=True, slots=True)
class AccessKey:
    key_id: str
    user: str
    secret: str = field(repr=False)
    created_ms: int


class AccessKeys:
    """Only the catalogue modifies this, after checking that the user exists."""

    def __init__(self) -> None:
        self._keys: dict[str, AccessKey] = {}

    def get(self, key_id: str) -> AccessKey | None:
        return self._keys.get(key_id)

    def of(self, user: str) -> list[AccessKey]:
        """Return a user's keys in creation order."""
        return [key for key in self._keys.values() if key.user == user]

    def create(self, command: CreateAccessKey) -> bool:
        """Return False for a retry. Raises AlreadyExists or LimitReached."""
        if existing := self._keys.get(command.key_id):
            if (existing.user, existing.secret) == (command.user, command.secret):
                return False
            raise AlreadyExists(f"access key {command.key_id} already exists; generate another id")
        if len(self.of(command.user)) >= KEYS_PER_USER_MAX:
            raise LimitReached(
                f"user {command.user!r} already has {KEYS_PER_USER_MAX} access keys, which is the maximum; "
                "delete one with `plait user key delete`",
                reason="access_keys",
            )
        self._keys[command.key_id] = AccessKey(command.key_id, command.user, command.secret, command.log_time_ms)
        return True

    def delete(self, user: str, key_id: str) -> bool:
        """Raises NotFound, also for another user's key."""
        key = self._keys.get(key_id)
        if key is None or key.user != user:
            shown = key_id if _KEY_ID.fullmatch(key_id) else "with that id"  # it may be a pasted secret
            raise NotFound(f"user {user!r} has no access key {shown}; see `plait user key list`")
        del self._keys[key_id]
        return True

    def drop_user(self, user: str) -> None:
        for key in self.of(user):
            del self._keys[key.key_id]

    def to_snapshot(self) -> list[tuple[Any, ...]]:
        return [astuple(key) for key in self._keys.values()]

    def restore(self, rows: Sequence[Sequence[Any]]) -> None:
        self._keys = {row[0]: AccessKey(*row) for row in rows}


def check_key(key_id: str, secret: str) -> None:
    """Raises BadRequest without revealing either value."""
    if not (_KEY_ID.fullmatch(key_id) and _SECRET.fullmatch(secret)):
        raise BadRequest(
            "an access key needs an id of 20 capital letters and digits, and a secret of 40 Base64 characters; "
            "nothing was done"
        )
