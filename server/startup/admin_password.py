"""Load the password of the first administrator. Errors never include it."""

from __future__ import annotations

from plait.common.exit_codes import print_error
from plait.config.settings import Settings, SettingsError


def admin_password_hash(settings: Settings) -> str:
    """Return the hashes of the password in --admin-password-file, or "" without it. Raises SettingsError."""
    if not settings.admin_password_file:
        if settings.reset_admin_password:
            raise SettingsError("setting reset_admin_password: give the new password with --admin-password-file")
        return ""
    import secrets

    from plait.config.password_file import read_password_file, space_warning
    from plait.wire.errors import BadRequest
    from plait.wire.passwords import SALT_BYTES, Salting, hash_pair

    try:
        password = read_password_file(settings.admin_password_file)
        if warning := space_warning(password, settings.admin_password_file):
            print_error(warning)
        # One hash for SCRAM-SHA-256 and one for SCRAM-SHA-512, joined in one string.
        return hash_pair(
            password, Salting(secrets.token_bytes(SALT_BYTES)), Salting(secrets.token_bytes(SALT_BYTES))
        )
    except BadRequest as error:
        raise SettingsError(f"setting admin_password_file: {error.message}") from None
