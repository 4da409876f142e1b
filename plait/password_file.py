"""Read a password from a file or from standard input. Errors never include its contents."""

from __future__ import annotations

from contextlib import suppress
from typing import BinaryIO

from plait.wire.errors import BadRequest
from plait.wire.passwords import PASSWORD_BYTES_MAX


def read_password_file(path: str) -> str:
    """Raises BadRequest."""
    try:
        with open(path, "rb") as file:
            return read_password(file, path)
    except OSError as error:
        raise BadRequest(f"cannot read a password from {path}: {error.strerror}") from None


def read_password(file: BinaryIO, source: str) -> str:
    """Return the text without its final line break. Raises BadRequest."""
    data = file.read(PASSWORD_BYTES_MAX + 3).removesuffix(b"\n").removesuffix(b"\r")
    if 0 < len(data) <= PASSWORD_BYTES_MAX:
        with suppress(UnicodeDecodeError):  # the exception holds the password
            return data.decode("utf-8-sig")
    raise BadRequest(f"{source} must contain a password of 1 to {PASSWORD_BYTES_MAX:,} bytes in UTF-8")


def space_warning(password: str, source: str) -> str:
    """Return a warning for a new password that has spaces which its owner may not have seen, or ""."""
    if password == password.strip():
        return ""
    return f"warning: {source} begins or ends with a space or an empty line, which is part of the password"
