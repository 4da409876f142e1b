"""The login of one client connection.

A password, token or certificate selects an existing user. The login then lasts until the user's epoch changes,
the credential expires, or its token no longer selects that user.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

import structlog
from msgspec.structs import replace

from cluster.auth.accounts import Accounts
from cluster.auth.claims import can_expand, shown_claim
from cluster.auth.passwords import is_imported, is_same_password
from cluster.auth.principal import Principal
from node.broker.auth.scram import ScramExchange
from plait.wire.errors import AuthenticationFailed, BadRequest, LimitReached, PlaitError, Unavailable
from plait.wire.passwords import MECHANISM
from replication.runtime.promise import Promise, spawn

if TYPE_CHECKING:
    from cluster.auth.tokens import Token
    from node.broker.auth.authenticator import Authenticator

_logger = structlog.get_logger("plait.auth")

EXPIRY_GRACE_MS = 1_000
"""Lets a renewal that was sent just in time arrive."""
TOKEN = re.compile(r"e[wy][\w=-]{10,}\.[\w=-]+\.[\w=-]*", re.ASCII)
"""The look of a JSON Web Token."""
SCRAM_FIX = (
    "SCRAM cannot check this user's password hash from RabbitMQ; log in once with AMQP, HTTP, Redis or "
    "Kafka's PLAIN, or run `plait user passwd`"
)


class _Password(NamedTuple):
    hashes: tuple[str, ...]
    mechanism: str = MECHANISM


class _Token(NamedTuple):
    token: Token
    expires_ms: int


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
        self._credential: _Password | _Token | None = None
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
        return isinstance(self._credential, _Token)

    @property
    def token_lifetime_ms(self) -> int:
        """The time within which the client must renew its token, or 0 if it need not."""
        ends_ms = self._auth.expiring.get(self) if self.has_token else None
        return 0 if ends_ms is None else max(1, ends_ms - self._auth.clock.wall_ms())

    def skip(self) -> None:
        """Continue as an anonymous client. Raises AuthenticationFailed if authentication is on."""
        if self.required:
            self._auth.record_failure(self.principal, "anonymous")
            raise AuthenticationFailed(
                "this cluster requires a user name and password; put them in the address, as in "
                "plait://USER:PASSWORD@HOST:PORT, or set PLAIT_USER and PLAIT_PASSWORD"
            )
        self._auth.logins[self] = None

    def start_scram(self, client_first: str, mechanism: str = MECHANISM) -> Promise[str]:
        """Return the challenge (server-first-message). Unknown users get one too."""
        return spawn(self._auth.tasks, "broker/login", self._challenge(client_first, mechanism))

    def finish_scram(self, client_final: str) -> str:
        """Verify the client's proof, set `principal` and return the broker's proof (server-final-message).

        While authentication is off, the client stays anonymous. Its password must still be right, because the
        broker's proof depends on it. Raises AuthenticationFailed, BadRequest, LimitReached or Unavailable.
        """
        auth, scram, self._scram = self._auth, self._scram, None
        if scram is None:
            raise BadRequest("no login is in progress on this connection")
        auth.check_rate(who := self._as(scram.user))  # here, so that parallel connections get no extra guesses
        stored, server_final = scram.verify(client_final)
        if not stored:
            # Only the log says so, because the client must not learn that the user exists.
            details = {"fix": SCRAM_FIX} if is_imported(auth.accounts.password_hash(who.user)) else {}
            auth.record_failure(who, "credentials", **details)
            raise self._wrong_password(who.user)
        if self.required:
            auth.check_enabled()
            self._admit(who.user, _Password((stored,), scram.mechanism))
        else:
            self.skip()
        return server_final

    async def check_password(self, user: str, password: str) -> None:
        """Log in with a plain password, or a token in its place. Anything passes while authentication is off.

        Raises AuthenticationFailed, LimitReached or Unavailable.
        """
        if not self.required:
            self.skip()
            return
        await self._catch_up()
        if not TOKEN.fullmatch(password):
            if not await self._try_password(user, password):
                raise self._wrong_password(user)
        elif why := await self._try_token(password):
            with suppress(LimitReached):
                if await self._try_password(user, password, why=why):  # a password may have that look
                    return
            raise self._refusal(why)

    async def check_token(self, text: str) -> None:
        """Log in with a token, or renew one for the same user. Raises AuthenticationFailed or Unavailable."""
        if not self.required:
            self.skip()
            return
        await self._catch_up()
        if why := await self._try_token(text):
            raise self.refuse(why, self.principal.user)

    async def check_certificate(self, names: tuple[str, ...]) -> None:
        """Log in as the first of a certificate's users. Raises AuthenticationFailed or Unavailable."""
        await self._catch_up()
        if not self.try_certificate(names):
            raise self.refuse_certificate(names)

    def try_certificate(self, names: tuple[str, ...]) -> bool:
        """Like `check_certificate`, at once and without a refusal, for a client that may still send a password."""
        accounts = self._auth.accounts
        user = next(filter(accounts.exists, names), None)
        if user is None or not accounts.enabled:
            return False
        self._admit(user, None)
        return True

    def refuse_certificate(self, names: tuple[str, ...]) -> PlaitError:
        user = names[-1]
        return self.refuse(f"the client certificate names user {user!r:.300}, who does not exist", user)

    def refuse_size(self, bytes_max: int) -> None:
        self.refuse(f"the client sent more than {bytes_max:,} bytes before its login; a token may be too large")

    def refuse(self, why: str, user: str = "") -> PlaitError:
        """Log a refusal that is no guess of a password, and return its error."""
        self._auth.log_failure(self._as(user), "credentials", why=why)
        return self._refusal(why)

    def revalidate(self) -> None:
        """Close the connection if the login has ended, and otherwise note when it will."""
        if self._is_closed:
            return
        auth, ends_ms = self._auth, self._ends_ms()
        reason = self._why_revoked()
        if ends_ms is None:
            auth.expiring.pop(self, None)
        elif ends_ms + EXPIRY_GRACE_MS > auth.clock.wall_ms():
            auth.expiring[self] = ends_ms
        else:
            reason = (
                f"the {'token' if self.has_token else 'old password'} of user {self.principal.user!r} has expired"
            )
        if reason:
            _logger.info("login ended", user=self.principal.user, source=self.principal.source, reason=reason)
            self.close()
            self._on_revoked(reason)

    def survives(self, accounts: Accounts) -> bool:
        """Return whether the same credential would log in as the same user with other `accounts`.

        A connection can outlast its password or its token's key, so this can be False for the current ones too.
        """
        user = self.principal.user
        if not user:
            return not accounts.enabled
        if not accounts.exists(user):
            return False
        match self._credential:
            case _Token(token):
                return token.user_under(accounts.issuers.by_name.values()) == user
            case _Password(hashes, mechanism):
                valid = accounts.valid_hashes(user, self._auth.clock.wall_ms(), mechanism)
                return any(is_same_password(used, stored, mechanism) for used in hashes for stored in valid)
        return True  # a certificate needs only its user

    def close(self) -> None:
        self._is_closed = True
        self._auth.logins.pop(self, None)
        self._auth.expiring.pop(self, None)

    def _why_revoked(self) -> str:
        accounts, user, credential = self._auth.accounts, self.principal.user, self._credential
        if not user:
            return "authentication was turned on" if self.required else ""
        follows_hash = self.ends_with_password or not self._auth.has_epochs
        is_replaced = follows_hash and isinstance(credential, _Password) and not self._is_valid(user, credential)
        if is_replaced or not accounts.exists(user) or accounts.epochs.get(user) != self._epoch:
            return f"user {user!r} was deleted or has a new password, or an administrator disconnected it"
        if self.principal.namespace != accounts.principal(user).namespace:
            return f"user {user!r} has a new default namespace"
        if isinstance(credential, _Token):
            issuer = accounts.issuers.by_name.get(self.principal.issuer)
            if issuer is None:
                return f"issuer {self.principal.issuer!r} was removed"
            if issuer is not credential.token.issuer and credential.token.user_for(issuer) != user:
                return f"issuer {issuer.name!r} no longer maps the token to user {user!r}"
        return ""

    def _ends_ms(self) -> int | None:
        accounts, credential = self._auth.accounts, self._credential
        if isinstance(credential, _Token):
            issuer = accounts.issuers.by_name.get(self.principal.issuer)
            return credential.expires_ms if issuer is not None and issuer.close_on_expiry else None
        old = accounts.old_passwords.get(self.principal.user)
        return (
            old.until_ms if old and credential and old.hashes[credential.mechanism] in credential.hashes else None
        )

    async def _try_password(self, user: str, password: str, **details: str) -> bool:
        credential = _Password(await self._auth.verify(self._as(user), password, **details))
        if is_valid := self._is_valid(user, credential):
            self._admit(user, credential)
        return is_valid

    async def _try_token(self, text: str) -> str:
        """Log in, or return why not."""
        try:
            token = await self._auth.issuers.read(text)
            expires_ms = token.verify(self._auth.clock.wall_ms())
        except AuthenticationFailed as error:
            return f"the token is refused: {error.message}"
        user = token.user_for(token.issuer)
        if not self._auth.accounts.exists(user):
            return _why_no_user(token)
        if self.has_token and user != self.principal.user:
            return f"the token is for user {user!r}, but this connection is logged in as {self.principal.user!r}"
        self._admit(user, _Token(token, expires_ms))
        return ""

    async def _challenge(self, client_first: str, mechanism: str) -> str:
        auth = self._auth
        scram = ScramExchange(await auth.mechanism(mechanism), auth.accounts, auth.clock.wall_ms)
        await self._catch_up()
        if not (challenge := scram.challenge(client_first)):
            auth.record_failure(self._as(""), "credentials")
            raise BadRequest(f"expected a {mechanism} client-first-message without channel binding")
        self._scram = scram
        return challenge

    async def _catch_up(self) -> None:
        self._current = await self._auth.catch_up()
        if self.required:
            self._auth.check_enabled()

    def _admit(self, user: str, credential: _Password | _Token | None) -> None:
        auth = self._auth
        if self._is_closed:
            raise Unavailable("the connection is closing")
        self.principal = replace(
            auth.accounts.principal(user),
            source=self.principal.source,
            protocol=self.principal.protocol,
            is_external=not isinstance(credential, _Password),
        )
        if isinstance(credential, _Token):
            self.principal = _with_holder(self.principal, credential.token)
        self._credential = credential
        self._epoch = auth.accounts.epochs.get(user)
        auth.record_success(self.principal)
        auth.logins[self] = None
        self.revalidate()

    def _as(self, user: str) -> Principal:
        return replace(self.principal, user=user)

    def _is_valid(self, user: str, password: _Password) -> bool:
        valid = self._auth.accounts.valid_hashes(user, self._auth.clock.wall_ms(), password.mechanism)
        return any(each in valid for each in password.hashes)

    def _wrong_password(self, user: str) -> PlaitError:
        return self._refusal(f"wrong user name or password for user {user!r:.300}")

    def _refusal(self, why: str) -> PlaitError:
        if self._current:
            return AuthenticationFailed(why)
        return Unavailable(f"{why}; or the login is newer than this node's copy, which it cannot update now")


def _with_holder(principal: Principal, token: Token) -> Principal:
    return replace(
        principal,
        subject=shown_claim(token.claims, "sub"),
        issuer=token.issuer.name,
        subject_name=shown_claim(token.claims, "preferred_username") or shown_claim(token.claims, "email"),
    )


def _why_no_user(token: Token) -> str:
    issuer = token.issuer
    claim = issuer.claim_in(token.claims)
    why = f"the token's {issuer.user_claim} is {claim!r:.300}, which selects no existing user"
    if can_expand(issuer.user_claim) and not issuer.expand_claim:
        return f"{why}; nested claims and scopes with spaces need the issuer's expand_claim"
    return why
