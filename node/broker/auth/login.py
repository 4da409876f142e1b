"""Authentication for all gateways (`Broker.auth`). Each client connection has one `Login`.

A password, token or certificate selects an existing user. The login then lasts until the user's epoch changes,
the credential expires, or its token no longer selects that user.

A user's *epoch* changes when its logins must end, as after a new password or `plait user disconnect`. A node that
cannot confirm that its copy of the users is current refuses with Unavailable, so that the client retries.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import structlog
import trio
from msgspec.structs import replace

from cluster.auth.access_keys import AccessKey
from cluster.auth.accounts import Accounts
from cluster.auth.passwords import is_imported
from cluster.auth.principal import GUEST, Principal, is_remote_guest
from cluster.auth.throttle import LoginThrottle
from cluster.model.account_commands import EnableAuthentication
from node.broker.audit import AuditLog
from node.broker.auth.credentials import (
    UsedPassword,
    UsedToken,
    selects_user,
    why_no_user,
    why_unmapped,
    with_holder,
)
from node.broker.auth.issuers import IssuerService
from node.broker.auth.plain_passwords import PlainPasswords
from node.broker.auth.scram import ScramExchange, import_mechanism, user_in
from node.broker.service import BrokerContext, BrokerService
from plait.wire.errors import (
    FEATURE_LEVEL,
    AuthenticationFailed,
    BadRequest,
    LimitReached,
    PlaitError,
    Unavailable,
)
from plait.wire.passwords import MECHANISM, SHA_512
from replication.runtime.promise import Promise, spawn

_logger = structlog.get_logger("plait.auth")

EXPIRY_GRACE_MS = 1_000
"""Lets a renewal that was sent just in time arrive."""
TOKEN = re.compile(r"e[wy][\w=-]{10,}\.[\w=-]+\.[\w=-]*", re.ASCII)
"""Matches text that has the form of a JSON Web Token."""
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
    def __init__(self, context: BrokerContext, issuers: IssuerService, audit: AuditLog) -> None:
        super().__init__(context)
        self.failures = {"credentials": 0, "anonymous": 0, "throttled": 0}
        """Refused logins by reason."""
        self.accounts = self._catalogue.accounts
        self.tasks = context.tasks
        self.clock = context.clock
        self.issuers = issuers
        self.logins: dict[Login, None] = {}
        """The completed logins of open connections."""
        self.expiring: dict[Login, int] = {}
        """The wall-clock time in milliseconds at which a login ends, for those that do."""
        self._audit = audit
        self._throttle = LoginThrottle(self._valid_hashes)
        self._is_enabled_here = False
        """Whether this node was told to turn authentication on. The cluster may not have committed that yet."""
        self._mechanisms: dict[str, Any] = {}
        self._hashing_lock = trio.Lock()
        self._passwords = PlainPasswords(context)
        self._barrier_lock = trio.Lock()
        self._last_ticket = 0
        """Each call of `catch_up` takes the next ticket: 1, 2, 3 and so on."""
        self._last_answered_ticket = 0
        """The calls of `catch_up` up to this ticket share the result of the latest attempt to catch up."""
        self._is_current = False
        """Whether that attempt succeeded."""

    @property
    def required(self) -> bool:
        """Whether clients must log in: authentication is on, or this node is about to turn it on."""
        return self._is_enabled_here or self.accounts.enabled

    def new_login(self, source: str, on_revoked: Callable[[str], None], protocol: str = "") -> Login:
        """`source` is the client's IP address. `on_revoked` gets a reason and must close the connection."""
        return Login(self, Principal(source=source, protocol=protocol), on_revoked)

    async def enable(self, command: EnableAuthentication) -> None:
        """Refuse anonymous clients from now on, and turn authentication on for the cluster as soon as possible."""
        self._is_enabled_here = True
        if self.accounts.enabled and not command.reset:
            _logger.info("authentication is already on; the admin password file is not used")
        elif not await self._submit(command):
            _logger.warning("refusing all clients until authentication is on", needs="a majority of the nodes")
            self._tasks.spawn("enable authentication", self._retry, command)

    def on_users_changed(self) -> None:
        """Close the connections whose login is no longer valid."""
        self._passwords.verified.clear()
        for login in list(self.logins):
            login.revalidate()

    def close_expired(self) -> None:
        due_ms = self._clock.wall_ms() - EXPIRY_GRACE_MS
        expired = [login for login, ends_ms in self.expiring.items() if ends_ms <= due_ms]
        for login in expired:
            login.revalidate()  # finds that it has expired, and closes its connection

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
            if not error.retriable and error.reason != FEATURE_LEVEL:  # this waits for the upgrade to end
                raise
            return False
        operator = Principal(protocol="serve")
        audit_entry = self._audit.request(operator, "set the password from --admin-password-file", "admin")
        audit_entry.end()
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

        Logins that arrive together share one *read barrier*, the request that brings this node's metadata up to
        date. They return one at a time, so other clients run in between.
        """
        # Each call takes a numbered ticket. One attempt answers all tickets up to `_last_answered_ticket`, and
        # leaves its result in `_is_current`.
        self._last_ticket += 1
        ticket = self._last_ticket
        async with self._barrier_lock:
            if self._last_answered_ticket < ticket:  # no earlier attempt has answered this call
                last_ticket_before_barrier = self._last_ticket
                is_current = False
                with trio.move_on_after(CATCH_UP_S), suppress(PlaitError):
                    may_be_behind = not self._metadata.has_confirmed_changes()
                    if may_be_behind:
                        await self._metadata.read_barrier()
                    is_current = True
                # Success covers the logins that arrived before the barrier began. A failure covers all that
                # are waiting, so that none of them waits for a second timeout.
                self._last_answered_ticket = last_ticket_before_barrier if is_current else self._last_ticket
                self._is_current = is_current
            return self._is_current

    def check_enabled(self) -> None:
        if not self.accounts.enabled:
            raise Unavailable(
                "this node refuses clients until authentication is on, which needs a majority of the nodes"
            )

    async def verify(self, who: Principal, password: str, **details: str) -> tuple[str, ...]:
        """Return the user's hashes that match `password`, or () if it is wrong. Raises LimitReached."""
        async with self._hashing_lock:  # one at a time, so that parallel connections get no extra guesses
            self.check_rate(who, **details)
            hashes = await self._passwords.verify(who.user, password)
            if not hashes:
                self.record_failure(who, "credentials", **details)
            return hashes

    def check_source(self, who: Principal) -> None:
        """Raise AuthenticationFailed if a user with valid credentials may not come from this address."""
        if is_remote_guest(who.user, who.source):
            why = f"user {who.user!r} can only connect from loopback; create a user of another name for this host"
            self.log_failure(who, "credentials", why=why)
            raise AuthenticationFailed(why)

    def check_rate(self, who: Principal, **details: str) -> None:
        wait_ms = self._throttle.wait_ms(who.source, who.user[:USER_CHARACTERS_MAX], self._now_ms())
        if wait_ms:
            self.log_failure(who, "throttled", **details)
            raise LimitReached(
                "too many failed logins from this address; check the user name and password, and try again later",
                reason="failed_logins",
                retry_after_ms=wait_ms,
            )

    def record_failure(self, who: Principal, reason: str, **details: str) -> None:
        """Log a failure that may be a guess, and count it toward the rate limits."""
        user = who.user[:USER_CHARACTERS_MAX]
        now_ms = self._now_ms()
        wait_ms = self._throttle.wait_ms(who.source, user, now_ms)
        if wait_ms == 0:  # attempts are not counted while the client is already throttled
            self._throttle.failed(who.source, user, now_ms)
        self.log_failure(who, reason, **details)

    def log_failure(self, who: Principal, reason: str, **details: str) -> None:
        self.failures[reason] += 1
        # A token that was sent as the user name must not reach the log.
        user = "" if TOKEN.match(who.user) else who.user[:USER_CHARACTERS_MAX].encode(errors="replace").decode()
        self._audit.refused_login(replace(who, user=user), reason, **details)

    def log_new_holder(self, before: Principal, who: Principal) -> None:
        """Audit that a connection has renewed its login with a token that was issued to a different subject.

        The connection's later audit entries still name the first subject, so this entry links the two.
        """
        self._audit.request(who, "renew another subject's login", before.subject).end()

    def record_success(self, who: Principal) -> None:
        self._throttle.succeeded(who.source, who.user)
        _logger.debug("logged in", user=who.user, source=who.source)

    def _valid_hashes(self, user: str) -> list[list[str]]:
        return [
            self.accounts.valid_hashes(user, self._clock.wall_ms(), mechanism)
            for mechanism in (MECHANISM, SHA_512)
        ]

    def _now_ms(self) -> int:
        return self._clock.monotonic_ns() // 1_000_000


class Login:
    """The authentication state of one connection. After any error, the gateway must close the connection."""

    __slots__ = (
        "_auth",
        "_credential",
        "_current",
        "_epoch",
        "_is_closed",
        "_on_revoked",
        "_scram",
        "ends_with_password",
        "principal",
    )

    def __init__(self, auth: Authenticator, anonymous: Principal, on_revoked: Callable[[str], None]) -> None:
        self.principal = anonymous
        self.ends_with_password = False
        """Whether any change of the password ends the login, as it should a browser's session."""
        self._auth = auth
        self._on_revoked = on_revoked
        self._credential: UsedPassword | UsedToken | None = None
        self._epoch: int | None = None
        self._scram: ScramExchange | None = None
        self._is_closed = False
        self._current = False
        """Whether the user table was known to be up to date when the login began."""

    @property
    def required(self) -> bool:
        return self._auth.required

    @property
    def has_token(self) -> bool:
        return isinstance(self._credential, UsedToken)

    @property
    def token_lifetime_ms(self) -> int:
        """The time within which the client must renew its token, or 0 if it need not."""
        ends_ms = self._auth.expiring.get(self) if self.has_token else None
        return 0 if ends_ms is None else max(1, ends_ms - self._auth.clock.wall_ms())

    def skip(self, unverified_user: str = "") -> None:
        """Continue as an anonymous client. Raises AuthenticationFailed if authentication is on."""
        if self.required:
            self._auth.record_failure(self.principal, "anonymous")
            raise AuthenticationFailed(
                "this cluster requires a user name and password; put them in the address, as in "
                "plait://USER:PASSWORD@HOST:PORT, or set PLAIT_USER and PLAIT_PASSWORD"
            )
        self.principal = replace(self.principal, unverified_user=unverified_user)
        self._auth.logins[self] = None

    def skip_scram(self, client_first: object) -> None:
        """Like `skip`, for a client that may have offered to log in with SCRAM."""
        self.skip(user_in(client_first))

    def start_scram(self, client_first: str, mechanism: str = MECHANISM) -> Promise[str]:
        """Return the challenge (server-first-message). Unknown users get one too."""
        return spawn(self._auth.tasks, "broker/login", self._challenge(client_first, mechanism))

    def finish_scram(self, client_final: str) -> str:
        """Verify the client's proof, set `principal` and return the broker's proof (server-final-message).

        While authentication is off, the client stays anonymous. Its password must still be right, because the
        broker's proof depends on it. Raises AuthenticationFailed, BadRequest, LimitReached or Unavailable.
        """
        auth = self._auth
        scram = self._scram
        self._scram = None
        if scram is None:
            raise BadRequest("no login is in progress on this connection")
        who = self._principal_named(scram.user)
        auth.check_rate(who)  # at the proof, not the challenge, so that parallel connections get no extra guesses
        matched_hash, server_final = scram.verify(client_final)
        if not matched_hash:
            # Only the log mentions an imported hash, because the client must not learn that the user exists.
            details = {"fix": SCRAM_FIX} if is_imported(auth.accounts.password_hash(who.user)) else {}
            auth.record_failure(who, "credentials", **details)
            raise self._wrong_password(who.user)
        if self.required:
            auth.check_enabled()
            self._admit(who.user, UsedPassword((matched_hash,), scram.mechanism))
        else:
            self.skip(who.user)
        return server_final

    async def check_password(self, user: str, password: str) -> None:
        """Log in with a plain password, or a token in its place. Anything passes while authentication is off.

        Raises AuthenticationFailed, LimitReached or Unavailable.
        """
        if not self.required:
            self.skip(user)
            return
        await self._catch_up()
        if not TOKEN.fullmatch(password):
            if not await self._try_password(user, password):
                raise self._wrong_password(user)
            return
        why_refused = await self._try_token(password)
        if why_refused:
            # It may be a password that only looks like a token, so try it as one. If that fails too, or is
            # throttled, report why the token was refused.
            with suppress(LimitReached):
                if await self._try_password(user, password, why=why_refused):
                    return
            raise self._refusal(why_refused)  # only builds the error, whereas `refuse` also logs it

    async def check_token(self, text: str) -> None:
        """Log in with a token, or renew one for the same user. Raises AuthenticationFailed or Unavailable."""
        if not self.required:
            self.skip()
            return
        await self._catch_up()
        why_refused = await self._try_token(text)
        if why_refused:
            raise self.refuse(why_refused, self.principal.user)  # also logs the failure

    async def check_certificate(self, names: tuple[str, ...]) -> None:
        """Log in as the first of a certificate's names that is a user.

        Raises AuthenticationFailed or Unavailable.
        """
        await self._catch_up()
        if not self.try_certificate(names):
            raise self.refuse_certificate(names)

    def try_certificate(self, names: tuple[str, ...]) -> bool:
        """Try to log in with a certificate, using this node's copy of the users. Return whether that worked.

        A failure is not logged, because the client may still send a password.
        """
        accounts = self._auth.accounts
        user = self._certificate_user(names)
        if user is None or not accounts.enabled or is_remote_guest(user, self.principal.source):
            return False
        self._admit(user, credential=None)
        return True

    def refuse_certificate(self, names: tuple[str, ...]) -> PlaitError:
        if is_remote_guest(self._certificate_user(names) or "", self.principal.source):
            return self.refuse(f"the client certificate names user {GUEST!r}, who can only connect from loopback")
        # Several names are spellings of one subject. The last is the current one, as Kafka writes it.
        user = names[-1]
        return self.refuse(f"the client certificate names user {user!r:.300}, who does not exist", user)

    def refuse_size(self, bytes_max: int) -> None:
        self.refuse(f"the client sent more than {bytes_max:,} bytes before its login; a token may be too large")

    def refuse(self, why: str, user: str = "") -> PlaitError:
        """Log a refusal that does not count as a guessed password, and return its error."""
        self._auth.log_failure(self._principal_named(user), "credentials", why=why)
        return self._refusal(why)

    def revalidate(self) -> None:
        """Close the connection if the login has ended, and otherwise note when it will."""
        if self._is_closed:
            return
        auth = self._auth
        ends_ms = self._ends_ms()
        reason = self._why_revoked()
        if ends_ms is None:
            auth.expiring.pop(self, None)
        elif ends_ms + EXPIRY_GRACE_MS > auth.clock.wall_ms():
            auth.expiring[self] = ends_ms
        else:
            expired = "token" if self.has_token else "old password"
            reason = f"the {expired} of user {self.principal.user!r} has expired"
        if reason:
            _logger.info("login ended", user=self.principal.user, source=self.principal.source, reason=reason)
            self.close()
            self._on_revoked(reason)

    def survives(self, accounts: Accounts) -> bool:
        """Return whether this login's credential would still log in as its user if the users became `accounts`.

        The result can be False even for the current accounts, because a connection may stay open after its
        password was replaced or its token's signing key was withdrawn.
        """
        user = self.principal.user
        if not user:
            return not accounts.enabled
        return accounts.exists(user) and selects_user(self._credential, user, accounts, self._auth.clock.wall_ms())

    def close(self) -> None:
        self._is_closed = True
        self._auth.logins.pop(self, None)
        self._auth.expiring.pop(self, None)

    def _certificate_user(self, names: tuple[str, ...]) -> str | None:
        return next((name for name in names if self._auth.accounts.exists(name)), None)

    def _why_revoked(self) -> str:
        """Return why the login is no longer valid, or ""."""
        accounts = self._auth.accounts
        user = self.principal.user
        credential = self._credential
        if not user:
            return "authentication was turned on" if self.required else ""
        # A new password normally ends a login by changing the user's epoch, but some changes keep the epoch.
        is_hash_replaced = (
            self.ends_with_password
            and isinstance(credential, UsedPassword)
            and not self._is_valid(user, credential)
        )
        if is_hash_replaced or not accounts.exists(user) or accounts.epochs.get(user) != self._epoch:
            return f"user {user!r} was deleted or has a new password, or an administrator disconnected it"
        if self.principal.namespace != accounts.principal(user).namespace:
            return f"user {user!r} has a new default namespace"
        if isinstance(credential, UsedToken):
            issuer = accounts.issuers.by_name.get(self.principal.issuer)
            if issuer is None:
                return f"issuer {self.principal.issuer!r} was removed"
            # If the issuer has been replaced since the login, check the token against its new mappings.
            if issuer is not credential.token.issuer and credential.token.user_for(issuer) != user:
                return f"issuer {issuer.name!r} no longer maps the token to user {user!r}"
            return why_unmapped(issuer, user, accounts)
        return ""

    def _ends_ms(self) -> int | None:
        """Return when the login's token expires, or the grace period of its rotated password ends, or None."""
        accounts = self._auth.accounts
        credential = self._credential
        if isinstance(credential, UsedToken):
            issuer = accounts.issuers.by_name.get(self.principal.issuer)
            return credential.expires_ms if issuer is not None and issuer.close_on_expiry else None
        old = accounts.old_passwords.get(self.principal.user)
        if old is None or credential is None:
            return None
        used_old_password = old.hashes[credential.mechanism] in credential.hashes
        return old.until_ms if used_old_password else None

    async def _try_password(self, user: str, password: str, **details: str) -> bool:
        credential = UsedPassword(await self._auth.verify(self._principal_named(user), password, **details))
        is_valid = self._is_valid(user, credential)
        if is_valid:
            self._admit(user, credential)
        return is_valid

    async def _try_token(self, text: str) -> str:
        """Log in with a token. Return "" on success, and otherwise why it is refused."""
        try:
            token = await self._auth.issuers.read(text)
            expires_ms = token.verify(self._auth.clock.wall_ms())
        except AuthenticationFailed as error:
            return f"the token is refused: {error.message}"
        user = token.user_for(token.issuer)
        if not self._auth.accounts.exists(user):
            return why_no_user(token)
        if why := why_unmapped(token.issuer, user, self._auth.accounts):
            return why
        if self.has_token and user != self.principal.user:
            return f"the token is for user {user!r}, but this connection is logged in as {self.principal.user!r}"
        before = self.principal
        self._admit(user, UsedToken(token, expires_ms))
        # `before.issuer` is set only if this token renews an earlier one.
        if before.issuer and (before.issuer, before.subject) != (self.principal.issuer, self.principal.subject):
            self._auth.log_new_holder(before, self.principal)
        return ""

    async def _challenge(self, client_first: str, mechanism: str) -> str:
        auth = self._auth
        scram = ScramExchange(await auth.mechanism(mechanism), auth.accounts, auth.clock.wall_ms)
        await self._catch_up()
        challenge = scram.challenge(client_first)
        if not challenge:
            auth.record_failure(self._principal_named(""), "credentials")
            raise BadRequest(f"expected a {mechanism} client-first-message without channel binding")
        self._scram = scram
        return challenge

    async def _catch_up(self) -> None:
        self._current = await self._auth.catch_up()
        if self.required:
            self._auth.check_enabled()

    def _admit(self, user: str, credential: UsedPassword | UsedToken | None) -> None:
        """Complete the login with a credential that the caller has verified. None stands for a certificate."""
        auth = self._auth
        if isinstance(credential, UsedPassword):
            assert credential.hashes, "a password must have matched a stored hash"
        else:
            assert auth.accounts.exists(user), "a token or certificate must select an existing user"
        if self._is_closed:
            raise Unavailable("the connection is closing")
        auth.check_source(self._principal_named(user))
        self.principal = replace(
            auth.accounts.principal(user),
            source=self.principal.source,
            protocol=self.principal.protocol,
            is_external=not isinstance(credential, UsedPassword),
        )
        if isinstance(credential, UsedToken):
            self.principal = with_holder(self.principal, credential.token)
        self._credential = credential
        self._epoch = auth.accounts.epochs.get(user)
        auth.record_success(self.principal)
        auth.logins[self] = None
        self.revalidate()

    def _principal_named(self, user: str) -> Principal:
        return replace(self.principal, user=user)

    def _is_valid(self, user: str, password: UsedPassword) -> bool:
        valid = self._auth.accounts.valid_hashes(user, self._auth.clock.wall_ms(), password.mechanism)
        return any(used_hash in valid for used_hash in password.hashes)

    def _wrong_password(self, user: str) -> PlaitError:
        return self._refusal(f"wrong user name or password for user {user!r:.300}")

    def _refusal(self, why: str) -> PlaitError:
        if self._current:
            return AuthenticationFailed(why)
        return Unavailable(f"{why}; or the login is newer than this node's copy, which it cannot update now")
