"""Checks an archive's URL and key file, without contacting the store."""

from __future__ import annotations

import codecs
import os
import re
from hashlib import sha256
from importlib.util import find_spec
from urllib.parse import SplitResult, urlsplit

from plait.tools.backup.archive.errors import BackupInvalid
from plait.wire.backup.histories import URL_CHARACTERS_MAX

SCHEMES = ("file", "s3", "gs", "az")
KEY_BYTES_MIN = 32
KEY_BYTES_MAX = 1_024
S3_ENDPOINT_VARIABLES = ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT")
ONE_WORD_VARIABLES = {
    "s3": r"AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY|SESSION_TOKEN|(DEFAULT_)?REGION|ENDPOINT(_URL(_S3)?)?)",
    "az": r"AZURE_STORAGE_(ACCOUNT_NAME|ACCOUNT_KEY|ENDPOINT)",
}
"""By URL scheme, a pattern for the environment variables that must not contain white space.

They are checked because a secret that was read from a file often ends in a newline.
"""


def is_url(text: str) -> bool:
    """Return whether text is meant as a URL. A mistyped `s3:/bucket` must not become a local directory."""
    return "://" in text or any(text.lower().startswith(f"{scheme}:") for scheme in SCHEMES)


def s3_endpoints() -> dict[str, str]:
    """Return the endpoints that the environment sets, by variable."""
    return {name: os.environ[name] for name in S3_ENDPOINT_VARIABLES if name in os.environ}


def check_url(text: str) -> str:
    """Return the URL without a final slash. Raises BackupInvalid, which never quotes a password."""
    url = _split(text)
    if url is None or url.scheme not in SCHEMES:
        raise BackupInvalid("an archive's URL is file:///DIRECTORY, or s3://, gs:// or az:// with BUCKET/PREFIX")
    if "@" in url.netloc or url.query or url.fragment:
        raise BackupInvalid("an archive's URL has no login or options; set variables such as AWS_ACCESS_KEY_ID")

    path = url.path.rstrip("/")
    if url.scheme == "file":
        if url.netloc or not path:
            advice = "write three slashes, as in file:///var/backups/plait"
            raise BackupInvalid(f"{text} lacks an absolute path; {advice}")
    else:
        if not url.netloc:
            raise BackupInvalid(f"{text} lacks a bucket; write {url.scheme}://BUCKET/PREFIX")
        _require("obstore", f"{url.scheme}://")
        _check_variables(url.scheme)
    return f"{url.scheme}://{url.netloc}{path}"


def _split(text: str) -> SplitResult | None:
    if "://" not in text or len(text) > URL_CHARACTERS_MAX or not text.isprintable():
        return None
    try:
        return urlsplit(text)
    except ValueError:
        return None


def _check_variables(scheme: str) -> None:
    if scheme in ONE_WORD_VARIABLES:
        for name, value in os.environ.items():
            is_visible_ascii = re.fullmatch(r"[!-~]*", value)
            if re.fullmatch(ONE_WORD_VARIABLES[scheme], name) and not is_visible_ascii:
                raise BackupInvalid(f"{name} has a space, line break or other invalid character; remove it")
    if scheme == "s3":
        for name, endpoint in s3_endpoints().items():
            if not endpoint.startswith(("http://", "https://")):
                raise BackupInvalid(f"{name} must begin with http:// or https://")


def read_key(path: str | None) -> bytes:
    """Return the key for a key file, or b"" without one. Raises BackupInvalid."""
    if not path:
        return b""
    _require("cryptography", "encryption")
    try:
        with open(path, "rb") as file:
            data = file.read(KEY_BYTES_MAX + 1)
    except OSError as error:
        raise BackupInvalid(f"cannot read the key file {path}: {error.strerror}") from None
    secret = _secret_in(data)
    if len(secret) < KEY_BYTES_MIN or len(data) > KEY_BYTES_MAX:
        raise BackupInvalid(
            f"the key file {path} must hold {KEY_BYTES_MIN} to {KEY_BYTES_MAX:,} random characters; "
            "generate them with: openssl rand -base64 32"
        )
    return sha256(secret).digest()


def _secret_in(data: bytes) -> bytes:
    """Return the secret in a key file.

    ASCII text is decoded and stripped, because an editor may change its encoding or add a newline. Any other file
    is used byte for byte.
    """
    is_utf_16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = data.decode("utf-16" if is_utf_16 else "utf-8-sig")
        return text.strip().encode("ascii")
    except UnicodeError:
        return data


def _require(module: str, purpose: str) -> None:
    if find_spec(module) is None:
        raise BackupInvalid(f"{purpose} needs an extra: pip install 'plait[archive]'")
