"""Users and permissions in the form of RabbitMQ's definitions."""

from __future__ import annotations

from base64 import b64decode, b64encode

from cluster.auth.passwords import is_imported, parse_hash
from cluster.auth.patterns import NO_NAME, expression_of, rules_of
from cluster.auth.users import User as StoredUser
from cluster.model.features import LEVEL_8
from node.broker import BrokerSession, Grant
from plait.rabbitmq_definitions import Permission, User
from plait.wire.errors import BadRequest
from plait.wire.passwords import IMPORTED, MECHANISM, SHA_512, parse_imported

SCRAM = "plait_scram"
"""The `hashing_algorithm` of an exported user whose `password_hash` holds SCRAM verifiers."""
RIGHTS = ("configure", "write", "read")


def exported_login(user: StoredUser) -> dict[str, str]:
    if is_imported(user.password):
        algorithm = f"rabbit_password_hashing_{parse_imported(user.password)[0]}"
        return {"hashing_algorithm": algorithm, "password_hash": user.password.removeprefix(IMPORTED)}
    verifiers = f"{user.password} {user.password_sha512}".rstrip()
    return {"hashing_algorithm": SCRAM, "password_hash": b64encode(verifiers.encode()).decode()}


async def put_user(session: BrokerSession, user: User) -> bool:
    """Return whether the user is new. Without a password or a hash, an existing password is kept."""
    users, is_hashed = session.users, user.password_hash is not None and not user.password
    verifiers = _verifiers(user.password_hash or "") if is_hashed and user.hashing_algorithm == SCRAM else {}
    hashed = (user.hashing_algorithm or "", user.password_hash or "") if is_hashed and not verifiers else None
    password = None if is_hashed else user.password
    put = users.put(user.name, password=password, rabbitmq_hash=hashed, tags=user.tag_list, keeps_logins=True)
    is_new = await put.wait()
    for mechanism, verifier in verifiers.items():
        await users.set_credential(user.name, mechanism, verifier).wait()
    return is_new


def _verifiers(encoded: str) -> dict[str, str]:
    try:
        first, _, second = b64decode(encoded).decode().partition(" ")
    except ValueError:
        raise BadRequest("the password hash is not the base64 that an export has") from None
    found = {MECHANISM: first, SHA_512: second}
    for mechanism, verifier in found.items():
        if verifier:
            parse_hash(verifier, mechanism)
    return found


def grant_of(session: BrokerSession, namespace: str, permission: Permission) -> Grant:
    """A right that reads back as it is given keeps its stored rules. Raises BadRequest."""
    held, rules = session.permissions.of(permission.user, namespace), {}
    for right in RIGHTS:
        expression, stored = getattr(permission, right), [*getattr(held, right, ())]
        is_same = expression_of(stored) == expression
        rules[right] = stored if is_same else rules_of(expression, session.topology.features >= LEVEL_8)
    # Monitoring users often have a permission that matches nothing.
    if all(getattr(permission, right) in ("", "^$") for right in RIGHTS) and not (held and held.view):
        rules["configure"] = [*dict.fromkeys([*rules["configure"], NO_NAME])]
    return Grant(namespace, **rules)
