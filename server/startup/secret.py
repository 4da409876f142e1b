"""Load and validate the cluster secret. Errors never include its value."""

from __future__ import annotations

from plait.common.text import decode_text
from plait.config.settings import Settings, SettingsError

SECRET_CHARACTERS_MIN = 16
"""A shorter secret could be brute-forced."""
SECRET_CHARACTERS_MAX = 1_024
"""A longer secret suggests that the wrong file was given."""
NO_PREVIOUS = "none"
"""As --previous-cluster-secret-file, this admits nodes without a secret while a cluster gets its first one."""
_GENERATE_HINT = "generate one with: openssl rand -base64 32"


def cluster_secret(settings: Settings) -> bytes:
    """Return the secret without surrounding whitespace, or b"" if none is set. Raises SettingsError."""
    if settings.cluster_secret and settings.cluster_secret_file:
        raise SettingsError("cluster_secret and cluster_secret_file are both set; remove one")
    if settings.cluster_secret_file:
        return read_secret(settings.cluster_secret_file)
    if settings.cluster_secret:
        return _validate(settings.cluster_secret, "setting cluster_secret")
    return b""


def previous_cluster_secret(settings: Settings) -> bytes:
    """Like `cluster_secret`, for the one that a rotation replaces."""
    path = settings.previous_cluster_secret_file
    if not path:
        return b""
    if not (settings.cluster_secret or settings.cluster_secret_file):
        raise SettingsError("setting previous_cluster_secret_file: give the new one with --cluster-secret-file")
    return NO_PREVIOUS.encode() if path == NO_PREVIOUS else read_secret(path)


def read_secret(path: str) -> bytes:
    return _validate(_read(path), f"the file {path}")


def _read_bytes(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.read(4 * SECRET_CHARACTERS_MAX + 16)  # `_validate` checks the exact length
    except OSError as error:
        raise SettingsError(f"cannot read the cluster secret from {path}: {error.strerror}") from None


def _read(path: str) -> str:
    try:
        return decode_text(_read_bytes(path))
    except UnicodeDecodeError:  # the exception's message would leak part of the secret
        raise SettingsError(f"the cluster secret in {path} is not text in UTF-8; {_GENERATE_HINT}") from None


def _validate(text: str, source: str) -> bytes:
    secret = text.replace("\r\n", "\n").replace("\r", "\n").strip()
    if len(secret) < SECRET_CHARACTERS_MIN:
        raise SettingsError(
            f"{source}: the cluster secret must have at least {SECRET_CHARACTERS_MIN} characters, got "
            f"{len(secret)}; {_GENERATE_HINT}"
        )
    if len(secret) > SECRET_CHARACTERS_MAX:
        raise SettingsError(f"{source}: the cluster secret must have at most {SECRET_CHARACTERS_MAX} characters")
    return secret.encode()
