"""The source of a client's tokens."""

from __future__ import annotations

import inspect
import logging
import os
from collections.abc import Awaitable, Callable
from functools import partial

import anyio

from plait.common.text import decode_text
from plait.config.paths import expand_home
from plait.wire.errors import AuthenticationFailed, BadRequest, Unavailable
from plait.wire.passwords import TOKEN_CHARACTERS_MAX

Token = str | Callable[[], str | Awaitable[str]]
CALLBACK_S = 30

_logger = logging.getLogger("plait")


def token_from_environment() -> Token | None:
    token = os.environ.get("PLAIT_TOKEN", "")
    path = os.environ.get("PLAIT_TOKEN_FILE", "")
    if token and path:
        raise BadRequest("PLAIT_TOKEN and PLAIT_TOKEN_FILE are both set: remove one.")
    if path:
        return token_in_file(expand_home(path))
    return token or None


def token_in_file(path: str) -> Token:
    """Return a function that reads the file's current token. Raises BadRequest if it cannot be read now."""
    _read(path)  # only to fail early
    return partial(_read, path)


def _read(path: str) -> str:
    try:
        with open(path, "rb") as file:
            return decode_text(file.read(4 * TOKEN_CHARACTERS_MAX))  # `get` strips it, and checks the exact length
    except UnicodeDecodeError:  # the exception holds the token
        raise BadRequest(f"{path} must contain a token as text") from None
    except OSError as error:
        raise BadRequest(f"cannot read a token from {path}: {error.strerror}") from None


class TokenLogin:
    """Supplies a client's connections with a fixed token, or with the result of the application's function."""

    def __init__(self, token: Token) -> None:
        if not (isinstance(token, str) or callable(token)):
            raise BadRequest("`token` must be a string, or a function that returns one.")
        self.is_renewable = callable(token)
        self._token = token
        self._last = ""

    async def get(self) -> str:
        """Return the current token. If the application's function fails, return the last token that it gave.

        Raises Unavailable if there is none yet, and AuthenticationFailed for a malformed token.
        """
        token: object = self._token
        try:
            with anyio.fail_after(CALLBACK_S):
                function = self._token
                if callable(function):
                    # The function may block, so it runs in a thread. An async one returns a coroutine, which trio
                    # refuses as a thread's result unless it is wrapped, here in a list.
                    [token] = await anyio.to_thread.run_sync(lambda: [function()], abandon_on_cancel=True)
                if inspect.isawaitable(token):
                    token = await token
        except Exception as error:  # the application's function may raise anything
            if not self._last:
                raise Unavailable(f"the `token` function failed: {error!r:.300}") from error
            _logger.warning("The `token` function failed, so the last token is used: %.300r", error)
            return self._last
        token = token.strip() if isinstance(token, str) else ""
        if not (0 < len(token) <= TOKEN_CHARACTERS_MAX and token.isascii()):
            raise AuthenticationFailed(
                f"A token must be a string of 1 to {TOKEN_CHARACTERS_MAX:,} ASCII characters."
            )
        self._last = token
        return token
