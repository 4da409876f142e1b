"""Authentication of API requests, by Basic credentials, an issuer's token or a token from POST /session.

Tokens are not cookies: browsers send a cookie to every port of a host, and with requests that other pages cause.

While authentication is on, a request gets a principal only from valid credentials, or from a token that this
node has issued and that has neither expired nor been revoked.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable
from contextlib import closing, suppress

from msgspec import Struct
from msgspec.structs import replace

from cluster.auth.principal import Principal
from gateways.common.http.messages import HttpRequest
from node.broker import Broker
from node.broker.auth.login import Authenticator, Login
from plait.wire.errors import AuthenticationFailed
from replication.runtime.environment import Clock

TOKEN_LIFETIME_S = 12 * 3_600
TOKENS_PER_USER = 32
"""A further login ends the user's oldest one."""


class _Token(Struct, frozen=True):
    login: Login
    expires_ns: int


class Logins:
    """The tokens that this node has issued. One ends when its user is deleted or gets a new password."""

    def __init__(self, broker: Broker, clock: Clock, new_secret: Callable[[], bytes]) -> None:
        self._new_secret = new_secret
        self._auth = broker.auth
        self._clock = clock
        self._tokens: dict[bytes, _Token] = {}  # by digest, so that lookup time reveals nothing; oldest first

    async def authenticate(self, request: HttpRequest) -> Principal:
        """Return who makes a request. Raises AuthenticationFailed, LimitReached or Unavailable."""
        scheme, credentials = _authorization(request)
        is_session_token = scheme == b"bearer" and b"." not in credentials  # an issuer's JWT has dots
        if self._auth.required and is_session_token:
            token = self._tokens.get(_digest(credentials))
            if token is None or token.expires_ns <= self._clock.monotonic_ns():
                raise AuthenticationFailed("the token has expired or is from another node; log in again")
            principal = replace(token.login.principal, source=request.peer_host)
            self._auth.check_source(principal)
            return principal
        return await check_credentials(self._auth, request, "http")

    async def log_in(self, request: HttpRequest, user: str, password: str) -> tuple[Principal, str]:
        """Check a password and return a new token. Raises like `authenticate`."""
        token = self._new_secret().hex()
        digest = _digest(token.encode())
        login = self._auth.new_login(
            request.peer_host, on_revoked=lambda reason: self._revoke(digest), protocol="http"
        )
        login.ends_with_password = True
        await login.check_password(user, password)
        now_ns = self._clock.monotonic_ns()
        own = [key for key, issued in self._tokens.items() if issued.login.principal.user == login.principal.user]
        expired = [key for key, issued in self._tokens.items() if issued.expires_ns <= now_ns]
        kept_count = TOKENS_PER_USER - 1  # leaves room for the new token
        oldest = own[:-kept_count]  # all of the user's tokens except the newest `kept_count`
        for key in expired + oldest:
            self._revoke(key)
        assert login.principal.user, "a token is issued only while authentication is on, and so for a user"
        self._tokens[digest] = _Token(login, now_ns + TOKEN_LIFETIME_S * 1_000_000_000)
        return login.principal, token

    def log_out(self, request: HttpRequest) -> None:
        _, token = _authorization(request)
        self._revoke(_digest(token))

    def _revoke(self, digest: bytes) -> None:
        token = self._tokens.pop(digest, None)
        if token:
            token.login.close()


async def check_credentials(auth: Authenticator, request: HttpRequest, protocol: str) -> Principal:
    """Check Basic credentials or an issuer's token. Raises like `Logins.authenticate`."""
    scheme, credentials = _authorization(request)
    # This login lasts only for the check, so there is nothing to do if it is revoked.
    with closing(auth.new_login(request.peer_host, lambda reason: None, protocol)) as login:
        if not auth.required:
            login.skip()
        elif scheme == b"bearer":
            await login.check_token(credentials.decode("latin-1"))
        elif scheme == b"basic":
            await login.check_password(*basic_credentials(request))
        else:
            raise AuthenticationFailed("this cluster requires a login; send Basic credentials or a bearer token")
        return login.principal


def basic_credentials(request: HttpRequest) -> tuple[str, str]:
    """Return the user and the password. Raises AuthenticationFailed."""
    scheme, credentials = _authorization(request)
    with suppress(ValueError):
        user, password = base64.b64decode(credentials, validate=True).decode().split(":", 1)
        if scheme == b"basic":
            return user, password
    raise AuthenticationFailed("Basic credentials must be USER:PASSWORD in UTF-8 and base64")


def _authorization(request: HttpRequest) -> tuple[bytes, bytes]:
    scheme, _, credentials = request.headers.get(b"authorization", b"").partition(b" ")
    return scheme.lower(), credentials.strip()


def _digest(token: bytes) -> bytes:
    return hashlib.sha256(token).digest()
