"""Checks an archive's URL and key file, without contacting the store."""

from __future__ import annotations

import codecs
import os
import re
from hashlib import sha256
from importlib.util import find_spec
from urllib.parse import urlsplit

from plait.archive.errors import BackupInvalid
from plait.backup_protocol.operations import URL_CHARACTERS_MAX

SCHEMES = ("file", "s3", "gs", "az")
KEY_BYTES_MIN, KEY_BYTES_MAX = 32, 1_024
ONE_WORD_VARIABLES = {
    "s3": r"AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY|SESSION_TOKEN|(DEFAULT_)?REGION|ENDPOINT(_URL(_S3)?)?)",
    "az": r"AZURE_STORAGE_(ACCOUNT_NAME|ACCOUNT_KEY|ENDPOINT)",
}


def is_url(text: str) -> bool:
    """A URL that lacks a slash counts too, or the backup would go to a local directory."""
    return "://" in text or text.lower().startswith(tuple(f"{each}:" for each in SCHEMES))


def s3_endpoints() -> dict[str, str]:
    names = "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT"
    return {name: os.environ[name] for name in names if name in os.environ}


def check_url(text: str) -> str:
    """Return the URL without a final slash. Raises BackupInvalid, which never quotes a password."""
    try:
        url = urlsplit(text)
    except ValueError:
        url = urlsplit("")
    if url.scheme not in SCHEMES or "://" not in text or len(text) > URL_CHARACTERS_MAX or not text.isprintable():
        raise BackupInvalid("an archive's URL is file:///DIRECTORY, or s3://, gs:// or az:// with BUCKET/PREFIX")
    if "@" in url.netloc or url.query or url.fragment:
        raise BackupInvalid("an archive's URL has no login or options; set variables such as AWS_ACCESS_KEY_ID")
    if url.scheme == "file" and (url.netloc or not url.path.strip("/")):
        raise BackupInvalid(f"{text} lacks an absolute path; write three slashes, as in file:///var/backups/plait")
    if url.scheme != "file":
        if not url.netloc:
            raise BackupInvalid(f"{text} lacks a bucket; write {url.scheme}://BUCKET/PREFIX")
        _require("obstore", f"{url.scheme}://")
        for name, value in os.environ.items():  # a secret that was read from a file often ends in a newline
            if re.fullmatch(ONE_WORD_VARIABLES.get(url.scheme, ""), name) and re.search(r"[^!-~]", value):
                raise BackupInvalid(f"{name} has a space, line break or other invalid character; remove it")
    for name, endpoint in s3_endpoints().items() if url.scheme == "s3" else ():
        if not endpoint.startswith(("http://", "https://")):
            raise BackupInvalid(f"{name} must begin with http:// or https://")
    return f"{url.scheme}://{url.netloc}{url.path.rstrip('/')}"


def read_key(path: str | None) -> bytes:
    """Return the key for a key file, or b"" without one. How an editor saved the file makes no difference."""
    if not path:
        return b""
    _require("cryptography", "encryption")
    try:
        with open(path, "rb") as file:
            data = file.read(KEY_BYTES_MAX + 1)
    except OSError as error:
        raise BackupInvalid(f"cannot read the key file {path}: {error.strerror}") from None
    try:
        is_wide = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        secret = data.decode("utf-16" if is_wide else "utf-8-sig").strip().encode("ascii")
    except UnicodeError:
        secret = data
    if len(secret) < KEY_BYTES_MIN or len(data) > KEY_BYTES_MAX:
        raise BackupInvalid(
            f"the key file {path} must hold {KEY_BYTES_MIN} to {KEY_BYTES_MAX:,} random characters; "
            "generate them with: openssl rand -base64 32"
        )
    return sha256(secret).digest()


def _require(module: str, purpose: str) -> None:
    if find_spec(module) is None:
        raise BackupInvalid(f"{purpose} needs an extra: pip install 'plait[archive]'")
