"""Authentication for all gateways (`Broker.auth`). Each client connection has one `Login`.

SCRAM leaves password hashing to the client. A plain password is hashed in a thread.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable
from dataclasses import astuple
from functools import partial
from typing import Any

import structlog
import trio

from cluster.auth.access_keys import AccessKey
from cluster.auth.passwords import Verifier, decoy, is_imported, is_scram, matches_imported, parse_hash
from cluster.auth.principal import ANONYMOUS, Principal
from cluster.auth.throttle import LoginThrottle
from cluster.model.account_commands import EnableAuthentication, UpgradePassword
from cluster.model.features import LEVEL_6
from node.broker.service import BrokerContext, BrokerService
from plait.wire.errors import AuthenticationFailed, BadRequest, LimitReached, PlaitError, Unavailable
from plait.wire.passwords import MECHANISM, derive_keys, hash_password
from replication.runtime.promise import Promise, spawn

_logger = structlog.get_logger("plait.auth")

CLIENT_FIRST_BYTES_MAX = 1_000
"""Maximum size of SCRAM's first message, which bounds the cost of normalizing the user name."""
USER_CHARACTERS_MAX = 256
"""A longer name, which no user has, is truncated in logs and rate limits."""
CATCH_UP_S = 0.5
"""How long a login waits for the latest users before it uses this node's copy."""
ENABLE_RETRY_MS = 200
SCRAM_FIX = (
    "SCRAM cannot check this user's password hash from RabbitMQ; log in once with AMQP, HTTP, Redis or "
    "Kafka's PLAIN, or run `plait user passwd`"
)


class Authenticator(BrokerService):
    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self.failures = {"credentials": 0, "anonymous": 0, "throttled": 0}
        """Refused logins by reason."""
        self.accounts = self._catalogue.accounts
        self.tasks = context.tasks
        self.logins: dict[Login, None] = {}
        """The completed logins of open connections."""
        self._throttle = LoginThrottle()
        self._is_enabled_here = False
        self._mechanisms: dict[str, Any] = {}
        self._hashing = trio.Lock()
        self._verified: dict[str, tuple[bytes, tuple[str, ...]]] = {}
        """A keyed digest of each user's last correct password and its hashes, which saves hashing it again."""
        self._upgrading: set[str] = set()

    @property
    def required(self) -> bool:
        """Whether clients must log in: the cluster says so, or this node is about to make it say so."""
        return self._is_enabled_here or self.accounts.enabled

    def new_login(self, source: str, on_revoked: Callable[[str], None]) -> Login:
        """`source` is the client's IP address. `on_revoked` gets a reason and must close the connection."""
        return Login(self, source, on_revoked)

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
        self._verified.clear()
        for login in list(self.logins):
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
        try:
            await self._metadata.submit(command)
        except PlaitError as error:
            if not error.retriable:
                raise
            return False
        if command.reset:
            _logger.warning("admin password reset", fix="remove --reset-admin-password before the next start")
        else:
            _logger.info("authentication is on")
        return True

    # called by Login

    async def mechanism(self, name: str) -> Any:
        if name not in self._mechanisms:
            self._mechanisms[name] = await self._tasks.offload("auth", partial(_import_mechanism, name))
        return self._mechanisms[name]

    async def catch_up(self) -> bool:
        """Wait for all committed changes to users. Return False if they cannot be confirmed."""
        with trio.move_on_after(CATCH_UP_S):
            try:
                await self._metadata.read_barrier()
            except PlaitError:
                return False
            return True
        return False

    def check_enabled(self) -> None:
        if not self.accounts.enabled:
            raise Unavailable(
                "this node refuses clients until authentication is on, for which all nodes must be upgraded"
            )

    async def verify(self, source: str, user: str, password: str) -> tuple[str, ...]:
        """Return the hashes that stand for `password`, or none if it is wrong. Raises LimitReached.

        These are the user's hash and, if that is from RabbitMQ, the verifier that is about to replace it.
        """
        async with self._hashing:  # one at a time, so that parallel connections get no extra guesses
            self.check_rate(source, user)
            stored = self.accounts.password_hash(user)
            digest = hmac.digest(self.accounts.decoy_key, (stored + password).encode(), "sha256")
            known, hashes = self._verified.get(user, (b"", ()))
            if not hmac.compare_digest(digest, known):
                if is_imported(stored):
                    check = partial(_check_imported, password, stored, self.accounts.upgrade_salt(stored))
                else:
                    verifier = parse_hash(stored) if stored else decoy(self.accounts.decoy_key, user)
                    check = partial(_check_scram, password, stored, verifier)
                if not (hashes := await self._tasks.offload("auth", check)):
                    self.record_failure(source, user, "credentials")
                    return ()
                self._verified[user] = digest, hashes
            if len(hashes) > 1 and user not in self._upgrading:
                self._upgrading.add(user)
                command = UpgradePassword(user, stored, hashes[1], self._clock.wall_ms())
                self._tasks.spawn("upgrade password", self._upgrade, command)
            return hashes

    async def _upgrade(self, command: UpgradePassword) -> None:
        """The login does not wait for this. If it fails, the user's next login repeats it."""
        try:
            await self._metadata.submit(command)
        except PlaitError as error:
            _logger.info("imported password hash not replaced yet", user=command.name, reason=error.message)
        else:
            if self.accounts.password_hash(command.name) == command.password_hash:
                _logger.info("imported password hash replaced", user=command.name)
        finally:
            self._upgrading.discard(command.name)

    def check_rate(self, source: str, user: str) -> None:
        if wait_ms := self._throttle.wait_ms(source, user[:USER_CHARACTERS_MAX], self._now_ms()):
            self.failures["throttled"] += 1
            raise LimitReached(
                "too many failed logins from this address; check the user name and password, and try again later",
                reason="failed_logins",
                retry_after_ms=wait_ms,
            )

    def record_failure(self, source: str, user: str, reason: str, **details: str) -> None:
        self.failures[reason] += 1
        user, now_ms = user[:USER_CHARACTERS_MAX], self._now_ms()
        if not self._throttle.wait_ms(source, user, now_ms):  # which also limits the log's growth
            self._throttle.failed(source, user, now_ms)
            _logger.warning("login failed", user=user, source=source, reason=reason, **details)

    def record_success(self, source: str, user: str) -> None:
        self._throttle.succeeded(source, user)
        _logger.debug("logged in", user=user, source=source)

    def _now_ms(self) -> int:
        return self._clock.monotonic_ns() // 1_000_000


class Login:
    """The authentication state of one connection. After any error, the gateway must close the connection."""

    __slots__ = (
        "_auth",
        "_current",
        "_hashes",
        "_mechanism",
        "_on_revoked",
        "_scram",
        "_user",
        "principal",
        "source",
    )

    def __init__(self, auth: Authenticator, source: str, on_revoked: Callable[[str], None]) -> None:
        self.principal: Principal = ANONYMOUS
        self._auth = auth
        self.source = source
        self._on_revoked = on_revoked
        self._user = ""
        self._hashes: tuple[str, ...] = ()
        """The login is valid while the user has one of these password hashes."""
        self._mechanism = MECHANISM
        self._scram: Any = None
        self._current = False
        """Whether the user table was known to be up to date when the challenge was made."""

    @property
    def required(self) -> bool:
        return self._auth.required

    def skip(self) -> None:
        """Continue as an anonymous client. Raises AuthenticationFailed if authentication is on."""
        if self.required:
            self._auth.record_failure(self.source, "", "anonymous")
            raise AuthenticationFailed(
                "this cluster requires a user name and password; put them in the address, as in "
                "plait://USER:PASSWORD@HOST:PORT, or set PLAIT_USER and PLAIT_PASSWORD"
            )
        self._auth.logins[self] = None

    def start_scram(self, client_first: str, mechanism: str = MECHANISM) -> Promise[str]:
        """Return the challenge (server-first-message). Unknown users get one too."""
        self._mechanism = mechanism
        return spawn(self._auth.tasks, "broker/login", self._challenge(client_first))

    def finish_scram(self, client_final: str) -> str:
        """Verify the client's proof, set `principal` and return the broker's proof (server-final-message).

        Raises AuthenticationFailed, BadRequest, LimitReached or Unavailable.
        """
        auth, scram, self._scram = self._auth, self._scram, None
        if scram is None:
            raise BadRequest("no login is in progress on this connection")
        auth.check_rate(self.source, self._user)  # here, so that parallel connections get no extra guesses
        _allow_repeated_nonce(scram, client_final)
        if not (_accepts(scram.set_client_final, client_final) and self._hash_is_valid()):
            # Only the log says so, because the client must not learn that the user exists.
            details = {"fix": SCRAM_FIX} if is_imported(auth.accounts.password_hash(self._user)) else {}
            auth.record_failure(self.source, self._user, "credentials", **details)
            raise self._refusal()
        self._admit()
        return str(scram.get_server_final())

    async def check_password(self, user: str, password: str) -> None:
        """Log in with a plain password and set `principal`. Any credentials pass while authentication is off.

        Raises AuthenticationFailed, LimitReached or Unavailable.
        """
        if not self.required:
            self.skip()
            return
        await self._catch_up()
        hashes = await self._auth.verify(self.source, user, password)
        self._user, self._hashes = user, hashes
        if not self._hash_is_valid():
            raise self._refusal()
        self._admit()

    def revalidate(self) -> None:
        if not self._user and self.required:
            reason = "authentication was turned on"
        elif self._user and not self._hash_is_valid():
            reason = f"user {self._user!r} was deleted or has a new password"
        elif self._user and self.principal != self._auth.accounts.principal(self._user):
            reason = f"user {self._user!r} has a new default namespace"
        else:
            return
        self.close()
        self._on_revoked(reason)

    def close(self) -> None:
        self._auth.logins.pop(self, None)

    async def _challenge(self, client_first: str) -> str:
        auth = self._auth
        scram = (await auth.mechanism(self._mechanism)).make_server(self._look_up)
        await self._catch_up()
        fits = len(client_first.encode()) <= CLIENT_FIRST_BYTES_MAX
        if not (fits and _accepts(scram.set_client_first, client_first)):
            auth.record_failure(self.source, "", "credentials")
            raise BadRequest(f"expected a {self._mechanism} client-first-message without channel binding")
        self._scram = scram
        return str(scram.get_server_first())

    async def _catch_up(self) -> None:
        self._current = await self._auth.catch_up()
        self._auth.check_enabled()

    def _admit(self) -> None:
        self._auth.record_success(self.source, self._user)
        self._auth.logins[self] = None
        self.principal = self._auth.accounts.principal(self._user)

    def _refusal(self) -> PlaitError:
        if self._current:
            return AuthenticationFailed(f"wrong user name or password for user {self._user!r:.300}")
        return Unavailable(
            "the user name or password is wrong, or newer than this node's copy, which it cannot update now"
        )

    def _look_up(self, user: str) -> tuple[Any, ...]:
        accounts = self._auth.accounts
        stored = accounts.password_hash(user, self._mechanism)
        self._user, self._hashes = user, (stored,) if is_scram(stored) else ()
        fallback = decoy(
            accounts.decoy_key, user, self._mechanism
        )  # for every user, so that the timing is similar
        return astuple(parse_hash(stored, self._mechanism) if self._hashes else fallback)

    def _hash_is_valid(self) -> bool:
        return self._auth.accounts.password_hash(self._user, self._mechanism) in self._hashes


def _check_scram(password: str, stored: str, verifier: Verifier) -> tuple[str, ...]:
    try:
        keys = derive_keys(password, verifier.salt, verifier.iterations)
    except BadRequest:
        return ()
    return (stored,) if stored and hmac.compare_digest(keys.stored, verifier.stored_key) else ()


def _check_imported(password: str, stored: str, salt: bytes) -> tuple[str, ...]:
    hashes: tuple[str, ...]
    try:
        hashes = stored, hash_password(password, salt)  # also for a wrong one, so that the timing is as usual
    except BadRequest:  # SCRAM prohibits this password, so the imported hash stays
        hashes = (stored,)
    return hashes if matches_imported(password, stored) else ()


def _import_mechanism(name: str) -> Any:
    from scramp import ScramMechanism  # type: ignore[import-untyped]  # no stubs

    return ScramMechanism(name)


def _allow_repeated_nonce(scram: Any, client_final: str) -> None:
    """Expect the client's nonce twice if the message has that form, which old librdkafka sends.

    This allows no replay: the message still has the server's nonce, and the proof covers the whole exchange.
    """
    nonce = str(scram.nonce)
    repeated = nonce.removesuffix(str(scram.s_nonce)) + nonce
    if f",r={repeated}," in client_final:
        scram.nonce = type(scram.nonce)(repeated)


def _accepts(step: Callable[[str], None], message: str) -> bool:
    from scramp import ScramException

    try:
        step(message)
    except (ScramException, ValueError):
        return False
    return True
