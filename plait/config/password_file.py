"""Read a password from a file or from standard input. Errors never include its contents."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import dataclass, field
from typing import BinaryIO

from plait.common.text import decode_text
from plait.wire.errors import BadRequest
from plait.wire.passwords import PASSWORD_BYTES_MAX

_FILE_BYTES_MAX = 4 * PASSWORD_BYTES_MAX
"""Leaves room for UTF-16, and for empty lines."""
_QUOTES = "\"'\N{LEFT DOUBLE QUOTATION MARK}\N{LEFT SINGLE QUOTATION MARK}"


@dataclass
class PasswordFile:
    """A client's password that may be replaced while the client runs. Raises BadRequest."""

    path: str
    password: str = field(init=False, repr=False)

    def __post_init__(self) -> None:
        self.read()

    def read(self) -> None:
        self.password = read_password_file(self.path)


def read_password_file(path: str) -> str:
    """Raises BadRequest."""
    try:
        with open(path, "rb") as file:
            return read_password(file, path)
    except OSError as error:
        raise BadRequest(f"cannot read a password from {path}: {error.strerror}") from None


def read_password(file: BinaryIO, source: str) -> str:
    """Return the only line that is not empty. Raises BadRequest."""
    data = file.read(_FILE_BYTES_MAX + 1)
    lines = []
    with suppress(UnicodeDecodeError):  # the exception holds the password
        lines = re.findall(r"[^\r\n]+", decode_text(data))
    lines = [line for line in lines if line.strip()] or lines[:1]
    if len(lines) > 1:
        raise BadRequest(f"{source} has {len(lines):,} lines; it must contain only the password")
    if not lines or len(data) > _FILE_BYTES_MAX or len(lines[0].encode()) > PASSWORD_BYTES_MAX:
        raise BadRequest(f"{source} must contain a password of 1 to {PASSWORD_BYTES_MAX:,} bytes in UTF-8")
    return str(lines[0])


def surprise_in(password: str, source: str) -> str:
    """Describe what a password has that its owner may not have meant as part of it, or return ""."""
    if password != password.strip():
        return f"{source} begins or ends with a space, which is part of the password"
    if password[0] in _QUOTES:
        return f"{source} begins with a quotation mark, which is part of the password"
    if not password.isprintable():
        return f"{source} has an invisible character, which is part of the password"
    return ""


def space_warning(password: str, source: str) -> str:
    """Return a warning for a new password that has a surprise, or ""."""
    surprise = surprise_in(password, source)
    return f"warning: {surprise}" if surprise else ""
