"""Users and permissions in the form of RabbitMQ's definitions."""

from __future__ import annotations

from base64 import b64decode, b64encode

from cluster.auth.passwords import is_imported, parse_hash
from cluster.auth.patterns import NO_NAME, expression_of, rules_of
from cluster.auth.users import User as StoredUser
from node.broker import BrokerSession, Grant
from plait.wire.errors import BadRequest
from plait.wire.passwords import IMPORTED, MECHANISM, SHA_512, parse_imported
from plait.wire.rabbitmq_definitions import Permission, User

SCRAM = "plait_scram"
"""The `hashing_algorithm` of an exported user whose `password_hash` holds SCRAM verifiers."""
RIGHTS = ("configure", "write", "read")


def exported_login(user: StoredUser) -> dict[str, str]:
    if is_imported(user.password):  # the user still has the hash that came from RabbitMQ
        digest_name, _, _ = parse_imported(user.password)
        algorithm = f"rabbit_password_hashing_{digest_name}"
        return {"hashing_algorithm": algorithm, "password_hash": user.password.removeprefix(IMPORTED)}
    verifiers = f"{user.password} {user.password_sha512}".rstrip()
    return {"hashing_algorithm": SCRAM, "password_hash": b64encode(verifiers.encode()).decode()}


async def put_user(session: BrokerSession, user: User) -> bool:
    """Create or update a user, and return whether it is new. Without a password or hash, its password stays."""
    users = session.users
    password = None
    hashed = None
    verifiers = {}
    # The password is used if there is no hash. A non-empty one also overrides a hash.
    if user.password or user.password_hash is None:
        password = user.password  # None keeps the current one
    elif user.hashing_algorithm == SCRAM:
        verifiers = _verifiers(user.password_hash)
    else:  # a hash in one of RabbitMQ's own formats
        hashed = (user.hashing_algorithm or "", user.password_hash)
    put = users.put(user.name, password=password, rabbitmq_hash=hashed, tags=user.tag_list, keeps_logins=True)
    is_new = await put.wait()
    for mechanism, verifier in verifiers.items():
        await users.set_credential(user.name, mechanism, verifier).wait()
    return is_new


def _verifiers(encoded: str) -> dict[str, str]:
    """Decode the `password_hash` of `exported_login` into SCRAM verifiers by mechanism. Raises BadRequest."""
    try:
        sha256_verifier, _, sha512_verifier = b64decode(encoded).decode().partition(" ")
    except ValueError:
        raise BadRequest("the password hash is not the base64 that an export has") from None
    verifiers = {MECHANISM: sha256_verifier, SHA_512: sha512_verifier}
    for mechanism, verifier in verifiers.items():
        if verifier:
            parse_hash(verifier, mechanism)
    return verifiers


def grant_of(session: BrokerSession, namespace: str, permission: Permission) -> Grant:
    """Translate RabbitMQ's three regular expressions into Plait's rules. Raises BadRequest.

    A right keeps its stored rules if they export as the given expression, so importing an export changes
    nothing.
    """
    held = session.permissions.of(permission.user, namespace)
    rules = {}
    for right in RIGHTS:
        expression = getattr(permission, right)
        stored = [] if held is None else list(getattr(held, right))
        if expression_of(stored) == expression:
            rules[right] = stored
        else:
            rules[right] = rules_of(expression)
    # Monitoring users often have a permission that matches nothing, which only admits them to the virtual host.
    # Plait stores no permission without rules, so they get NO_NAME, a rule that gives no right on any name.
    matches_nothing = all(getattr(permission, right) in ("", "^$") for right in RIGHTS)
    has_view_rules = held is not None and bool(held.view)  # those would keep the permission stored anyway
    if matches_nothing and not has_view_rules:
        rules["configure"] = list(dict.fromkeys([*rules["configure"], NO_NAME]))  # without duplicates
    return Grant(namespace, **rules)
