"""Checks passwords that clients send as they are, and completes the stored hashes from them."""

from __future__ import annotations

import hmac
from functools import partial

import structlog

from cluster.auth.passwords import completed_hash
from cluster.model.account_commands import UpgradePassword
from cluster.model.features import LEVEL_8
from node.broker.service import BrokerContext, BrokerService
from plait.wire.errors import PlaitError

_logger = structlog.get_logger("plait.auth")


class PlainPasswords(BrokerService):
    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self.verified: dict[str, tuple[bytes, str]] = {}
        """By stored hash: a keyed digest of its password, which saves hashing it again, and the completed hash."""
        self._accounts = self._catalogue.accounts
        self._upgrading: set[str] = set()

    async def verify(self, user: str, password: str) -> tuple[str, ...]:
        """Return the user's hash of `password` and the one that may replace it, or nothing if it is wrong."""
        accounts, verified = self._accounts, self.verified
        digest = hmac.digest(accounts.decoy_key, password.encode(errors="surrogatepass"), "sha256")
        hashes = accounts.valid_hashes(user, self._clock.wall_ms())
        known = [each for each in hashes if each in verified and hmac.compare_digest(verified[each][0], digest)]
        for stored in known or hashes or [""]:
            check = partial(completed_hash, password, stored, accounts.upgrade_salt(stored))
            if completed := verified[stored][1] if known else await self._tasks.offload("auth", check):
                verified[stored] = digest, completed
                is_readable = self._catalogue.features >= LEVEL_8 or (
                    password.isascii() and password.isprintable()
                )
                if (
                    completed != stored == accounts.password_hash(user)
                    and is_readable
                    and user not in self._upgrading
                ):
                    self._upgrading.add(user)
                    command = UpgradePassword(user, stored, completed, self._clock.wall_ms())
                    self._tasks.spawn("upgrade password", self._upgrade, command)
                return stored, completed
        return ()

    async def _upgrade(self, command: UpgradePassword) -> None:
        """The login does not wait for this. If it fails, the user's next login repeats it."""
        try:
            await self._metadata.submit(command)
        except PlaitError as error:
            _logger.info("imported password hash not replaced yet", user=command.name, reason=error.message)
        else:
            if self._accounts.password_hash(command.name) == command.password_hash:
                _logger.info("imported password hash replaced", user=command.name)
        finally:
            self._upgrading.discard(command.name)
