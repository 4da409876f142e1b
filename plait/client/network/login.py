"""The client's credentials, and its side of SCRAM-SHA-256."""

from __future__ import annotations

import hmac
import os
from base64 import b64encode
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from typing import Any

import anyio

from plait.client.network.address import Credentials
from plait.client.network.tokens import Token, TokenLogin, token_from_environment
from plait.config.password_file import PasswordFile, surprise_in
from plait.config.paths import expand_home
from plait.wire.errors import AuthenticationFailed, BadRequest
from plait.wire.passwords import ITERATIONS_MAX, MECHANISM, Keys, derive_keys, normalize, spellings

USER_BYTES_MAX = 255


def find_login(
    user: str | None, password: str | PasswordFile | None, in_url: Credentials | None, token: Token | None = None
) -> Login | TokenLogin | None:
    """Take credentials from the arguments, else the URL, else the environment. Raises BadRequest."""
    if not isinstance(user, str | None) or not isinstance(password, str | PasswordFile | None):
        raise BadRequest("`user` and `password` must be strings.")
    if token is not None and (user or password):
        raise BadRequest("A token names its user: pass either `token`, or `user` and `password`.")
    has_credentials = user is not None or password is not None or in_url is not None
    if token is None and not has_credentials:
        token = token_from_environment()
    if token is not None:
        return TokenLogin(token)
    if user == "" and not password:  # an explicitly empty user asks for no login
        return None
    if in_url is not None and user in (None, in_url.user):
        user = in_url.user
        if password is None:
            password = in_url.password
    user = os.environ.get("PLAIT_USER", "") if user is None else user
    password = _password_from_environment() if password is None else password
    if user and password:
        return Login(user, password)
    if user:
        raise BadRequest(
            f"User {user!r} has no password: pass `password`, or set PLAIT_PASSWORD or PLAIT_PASSWORD_FILE."
        )
    if password:
        raise BadRequest("A password was given without a user: pass `user`, or set PLAIT_USER.")
    return None


def _password_from_environment() -> str | PasswordFile:
    password = os.environ.get("PLAIT_PASSWORD", "")
    path = os.environ.get("PLAIT_PASSWORD_FILE", "")
    if password and path:
        raise BadRequest("PLAIT_PASSWORD and PLAIT_PASSWORD_FILE are both set: remove one.")
    return PasswordFile(expand_home(path)) if path else password


class Login:
    """The credentials shared by a client's connections. The derived keys are kept for reconnects."""

    def __init__(self, user: str, password: str | PasswordFile) -> None:
        self.user = user
        self._file = password if isinstance(password, PasswordFile) else None
        self.password = password.password if isinstance(password, PasswordFile) else password
        self._last_in_file = self.password
        self._imported = False
        self._cached: tuple[tuple[bytes, bytes, int], Keys] | None = None

    @property
    def is_renewable(self) -> bool:
        return self._file is not None

    @property
    def advice(self) -> str:
        """What to add to the error of a refused login, or ""."""
        return surprise_in(self.password, self._file.path) if self._file is not None else ""

    async def begin(self, refusals: int = 0) -> Exchange:
        """Start a login attempt after this many in a row were refused. Raises AuthenticationFailed.

        Every second attempt uses the password without SASLprep's normalization, as Kafka's tools set it.
        """
        if not self._imported:
            # Import the SCRAM library in a thread, so that it does not block the event loop.
            await anyio.to_thread.run_sync(import_module, "scramp")
            self._imported = True
        if len(self.user.encode(errors="replace")) > USER_BYTES_MAX or not normalize(self.user):
            raise AuthenticationFailed(f"{self.user!a:.300} is not a valid user name.")
        if self._file is not None:
            await self._follow(self._file)
        try:
            forms = spellings(self.password)  # the normalized form first, and the typed one last
        except BadRequest as error:
            raise AuthenticationFailed(error.message) from None
        return Exchange(self, forms[refusals % len(forms)])

    async def _follow(self, file: PasswordFile) -> None:
        """Take the file's password if it has changed. A file that is being replaced may be missing or empty."""
        with suppress(BadRequest):
            await anyio.to_thread.run_sync(file.read, abandon_on_cancel=True)
        if file.password != self._last_in_file:  # another client with the same `file` may have read it first
            self.password = file.password
            self._last_in_file = file.password

    async def keys(self, password_bytes: bytes, salt: bytes, iterations: int) -> Keys:
        inputs = password_bytes, salt, iterations
        if self._cached is not None:
            cached_inputs, cached_keys = self._cached
            if cached_inputs == inputs:
                return cached_keys
        keys = await anyio.to_thread.run_sync(derive_keys, *inputs)
        self._cached = inputs, keys
        return keys


class Exchange:
    """One login attempt. scramp cannot reuse derived keys, so the proofs of RFC 5802 are computed here."""

    def __init__(self, login: Login, password_bytes: bytes) -> None:
        from scramp import ScramClient  # type: ignore[import-untyped]  # no stubs

        self._login = login
        self._password_bytes = password_bytes
        # scramp gets an empty password, because it only builds the first message and parses the challenge.
        self._scram = ScramClient([MECHANISM], login.user, "")
        self.client_first: str = self._scram.get_client_first()
        self._server_final = b""
        """The final message that the broker must send to prove itself.

        Empty until its challenge has been answered.
        """
        self._verified = False

    async def step(self, fields: Sequence[Any]) -> str:
        """Process a message from the broker, and return the reply or "". Raises AuthenticationFailed."""
        if len(fields) != 1 or not isinstance(fields[0], str):
            raise _untrusted()
        if not self._server_final:  # the broker's first message is its challenge, and its second is its proof
            return await self._answer(fields[0])
        self._verified = hmac.compare_digest(fields[0].encode(), self._server_final)
        self.finish()
        return ""

    def finish(self) -> None:
        """Raise AuthenticationFailed if the broker sent a challenge but has not proved that it knows the user."""
        if self._server_final and not self._verified:
            raise _untrusted()

    async def _answer(self, server_first: str) -> str:
        from scramp import ScramException

        scram = self._scram
        try:
            scram.set_server_first(server_first)
        except ScramException:
            raise _untrusted() from None
        if int(scram.iterations) > ITERATIONS_MAX:
            raise _untrusted()
        keys = await self._login.keys(self._password_bytes, bytes(scram.salt), int(scram.iterations))
        without_proof = f"c=biws,r={scram.nonce}"  # "biws" encodes the header "n,,": no channel binding
        signed = f"{scram.client_first_bare},{server_first},{without_proof}".encode()
        signature = hmac.digest(keys.stored, signed, "sha256")
        proof = bytes(left ^ right for left, right in zip(keys.client, signature, strict=True))
        self._server_final = b"v=" + b64encode(hmac.digest(keys.server, signed, "sha256"))
        return f"{without_proof},p={b64encode(proof).decode()}"


def _untrusted() -> AuthenticationFailed:
    return AuthenticationFailed("The server did not prove that it knows this user's password. Check the address.")
