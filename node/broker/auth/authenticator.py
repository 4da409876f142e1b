"""Authentication for all gateways (`Broker.auth`): the open logins of a node, and what they share."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import structlog
import trio
from msgspec.structs import replace

from cluster.auth.access_keys import AccessKey
from cluster.auth.passwords import readable_at
from cluster.auth.principal import Principal
from cluster.auth.throttle import LoginThrottle
from cluster.model.account_commands import EnableAuthentication
from cluster.model.features import LEVEL_6, LEVEL_8
from node.broker.audit import AuditLog
from node.broker.auth.issuers import IssuerService
from node.broker.auth.login import EXPIRY_GRACE_MS, TOKEN, Login
from node.broker.auth.plain_passwords import PlainPasswords
from node.broker.auth.scram import import_mechanism
from node.broker.service import BrokerContext, BrokerService
from plait.wire.errors import LimitReached, PlaitError, Unavailable
from plait.wire.passwords import MECHANISM, SHA_512

_logger = structlog.get_logger("plait.auth")

USER_CHARACTERS_MAX = 256
"""A longer name, which no user has, is truncated in logs and rate limits."""
CATCH_UP_S = 0.5
"""How long a login waits for the latest users before it uses this node's copy."""
ENABLE_RETRY_MS = 200


class Authenticator(BrokerService):
    def __init__(self, context: BrokerContext, issuers: IssuerService, audit: AuditLog) -> None:
        super().__init__(context)
        self.failures = {"credentials": 0, "anonymous": 0, "throttled": 0}
        """Refused logins by reason."""
        self.accounts = self._catalogue.accounts
        self.tasks, self.clock, self.issuers = context.tasks, context.clock, issuers
        self.logins: dict[Login, None] = {}
        """The completed logins of open connections."""
        self.expiring: dict[Login, int] = {}
        """Those of them that end at a time."""
        self._audit = audit
        self._throttle = LoginThrottle(self._valid_hashes)
        self._is_enabled_here = False
        self._mechanisms: dict[str, Any] = {}
        self._hashing = trio.Lock()
        self._passwords = PlainPasswords(context)
        self._queue = trio.Lock()
        self._arrivals = self._caught_up = 0
        """How many logins have arrived, and how many of them before the last read barrier began."""
        self._is_current = False

    @property
    def required(self) -> bool:
        """Whether clients must log in: the cluster says so, or this node is about to make it say so."""
        return self._is_enabled_here or self.accounts.enabled

    @property
    def has_epochs(self) -> bool:
        return self._catalogue.features >= LEVEL_8

    def new_login(self, source: str, on_revoked: Callable[[str], None], protocol: str = "") -> Login:
        """`source` is the client's IP address. `on_revoked` gets a reason and must close the connection."""
        return Login(self, Principal(source=source, protocol=protocol), on_revoked)

    async def enable(self, command: EnableAuthentication) -> None:
        """Refuse anonymous clients from now on, and turn authentication on for the cluster as soon as possible."""
        self._is_enabled_here = True
        if self.accounts.enabled and not command.reset:
            _logger.info("authentication is already on; the admin password file is not used")
        elif not await self._submit(command):
            _logger.warning(
                "refusing all clients until authentication is on",
                needs=f"a majority of the nodes, and feature level {LEVEL_6} on all of them",
            )
            self._tasks.spawn("enable authentication", self._retry, command)

    def on_users_changed(self) -> None:
        """Close the connections whose login is no longer valid."""
        self._passwords.verified.clear()
        for login in list(self.logins):
            login.revalidate()

    def close_expired(self) -> None:
        due_ms = self._clock.wall_ms() - EXPIRY_GRACE_MS
        for login in [each for each, ends_ms in self.expiring.items() if ends_ms <= due_ms]:
            login.revalidate()

    async def find_access_key(self, key_id: str) -> AccessKey | None:
        """Look for a key that may be newer than this node's copy. Raises Unavailable if it cannot tell."""
        current = await self.catch_up()
        self.check_enabled()
        key = self.accounts.keys.get(key_id)
        if key is None and not current:
            raise Unavailable(
                "the access key is wrong, or newer than this node's copy, which it cannot update now"
            )
        return key

    async def _retry(self, command: EnableAuthentication) -> None:
        while not await self._submit(command):
            await self._clock.sleep_ms(ENABLE_RETRY_MS)

    async def _submit(self, command: EnableAuthentication) -> bool:
        readable = readable_at(self._catalogue.features_supported, command.password_hash)
        try:
            await self._metadata.submit(replace(command, password_hash=readable))
        except PlaitError as error:
            if not error.retriable:
                raise
            return False
        self._audit.request(Principal(protocol="serve"), "set the password from --admin-password-file", "admin")
        if command.reset:
            _logger.warning("admin password reset", fix="remove --reset-admin-password before the next start")
        else:
            _logger.info("authentication is on")
        return True

    # called by Login

    async def mechanism(self, name: str) -> Any:
        if name not in self._mechanisms:
            self._mechanisms[name] = await self._tasks.offload("auth", partial(import_mechanism, name))
        return self._mechanisms[name]

    async def catch_up(self) -> bool:
        """Wait for all committed changes to users. Return False if they cannot be confirmed.

        Logins that arrive together share one barrier. They leave one at a time, so other clients run in between.
        """
        number = self._arrivals = self._arrivals + 1
        async with self._queue:
            if self._caught_up < number:
                arrivals, is_current = self._arrivals, False
                with trio.move_on_after(CATCH_UP_S), suppress(PlaitError):
                    await self._metadata.read_barrier()
                    is_current = True
                self._caught_up, self._is_current = arrivals if is_current else self._arrivals, is_current
            return self._is_current

    def check_enabled(self) -> None:
        if not self.accounts.enabled:
            raise Unavailable(
                "this node refuses clients until authentication is on, for which all nodes must be upgraded"
            )

    async def verify(self, who: Principal, password: str, **details: str) -> tuple[str, ...]:
        """Return the hashes that stand for `password`, or none if it is wrong. Raises LimitReached."""
        async with self._hashing:  # one at a time, so that parallel connections get no extra guesses
            self.check_rate(who, **details)
            if not (hashes := await self._passwords.verify(who.user, password)):
                self.record_failure(who, "credentials", **details)
            return hashes

    def check_rate(self, who: Principal, **details: str) -> None:
        if wait_ms := self._throttle.wait_ms(who.source, who.user[:USER_CHARACTERS_MAX], self._now_ms()):
            self.log_failure(who, "throttled", **details)
            raise LimitReached(
                "too many failed logins from this address; check the user name and password, and try again later",
                reason="failed_logins",
                retry_after_ms=wait_ms,
            )

    def record_failure(self, who: Principal, reason: str, **details: str) -> None:
        """Log a failure that may be a guess, and count it toward the rate limits."""
        user, now_ms = who.user[:USER_CHARACTERS_MAX], self._now_ms()
        if not self._throttle.wait_ms(who.source, user, now_ms):
            self._throttle.failed(who.source, user, now_ms)
        self.log_failure(who, reason, **details)

    def log_failure(self, who: Principal, reason: str, **details: str) -> None:
        self.failures[reason] += 1
        user = "" if TOKEN.match(who.user) else who.user[:USER_CHARACTERS_MAX].encode(errors="replace").decode()
        self._audit.refused_login(replace(who, user=user), reason, **details)

    def record_success(self, who: Principal) -> None:
        self._throttle.succeeded(who.source, who.user)
        _logger.debug("logged in", user=who.user, source=who.source)

    def _valid_hashes(self, user: str) -> list[list[str]]:
        return [self.accounts.valid_hashes(user, self._clock.wall_ms(), each) for each in (MECHANISM, SHA_512)]

    def _now_ms(self) -> int:
        return self._clock.monotonic_ns() // 1_000_000
