"""Checks passwords that clients send in plain text, and uses them to upgrade the stored hashes.

A password is accepted only if it matches one of the user's currently valid hashes. A stored hash may lack what
SCRAM needs, as after an import from RabbitMQ. The plain password lets the node compute a *completed* hash, which
SCRAM can use, and which replaces the stored one in the background.
"""

from __future__ import annotations

import hmac
from functools import partial
from typing import NamedTuple

import structlog

from cluster.auth.passwords import completed_hash
from cluster.model.account_commands import UpgradePassword
from node.broker.service import BrokerContext, BrokerService
from plait.wire.errors import PlaitError

_logger = structlog.get_logger("plait.auth")


class _Verified(NamedTuple):
    digest: bytes
    """A fast, keyed digest of the password."""
    completed_hash: str


class PlainPasswords(BrokerService):
    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self.verified: dict[str, _Verified] = {}
        """Maps a stored hash to the password that has matched it, so that later logins skip the slow hashing."""
        self._accounts = self._catalogue.accounts
        self._upgrading: set[str] = set()

    async def verify(self, user: str, password: str) -> tuple[str, ...]:
        """Return the user's stored hash of `password` and its completed hash, or () if the password is wrong."""
        accounts = self._accounts
        # The cache holds a keyed digest instead of the password. Any secret would do as its key, so this borrows
        # `decoy_key`, from which the cluster derives fake salts for unknown users.
        digest = hmac.digest(accounts.decoy_key, password.encode(errors="surrogatepass"), "sha256")
        hashes = accounts.valid_hashes(user, self._clock.wall_ms())
        for stored in hashes:
            cached = self.verified.get(stored)
            if cached is not None and hmac.compare_digest(cached.digest, digest):
                self._start_upgrade(user, password, stored, cached.completed_hash)
                return stored, cached.completed_hash

        # A user without a hash is checked against an empty one, so that the timing does not reveal who exists.
        for stored in hashes or [""]:
            check = partial(completed_hash, password, stored, accounts.upgrade_salt(stored))
            completed = await self._tasks.offload("auth", check)  # "" if the password does not match
            if completed:
                self.verified[stored] = _Verified(digest, completed)
                self._start_upgrade(user, password, stored, completed)
                return stored, completed
        return ()

    def _start_upgrade(self, user: str, password: str, stored: str, completed: str) -> None:
        """Replace the stored hash with the completed one, if that is needed and possible."""
        if completed == stored or user in self._upgrading:
            return
        if stored != self._accounts.password_hash(user):  # an old password, in its grace period
            return
        self._upgrading.add(user)
        command = UpgradePassword(user, stored, completed, self._clock.wall_ms())
        self._tasks.spawn("upgrade password", self._upgrade, command)

    async def _upgrade(self, command: UpgradePassword) -> None:
        """Commit the new hash. The login does not wait for this. If it fails, the user's next login repeats it."""
        try:
            await self._metadata.submit(command)
        except PlaitError as error:
            _logger.info("imported password hash not replaced yet", user=command.name, reason=error.message)
        else:
            if self._accounts.password_hash(command.name) == command.password_hash:
                _logger.info("imported password hash replaced", user=command.name)
        finally:
            self._upgrading.discard(command.name)
