"""Import a user of a RabbitMQ export with its password hash and tags."""

from __future__ import annotations

from plait import BadRequest, Client
from plait.rabbitmq_definitions import User
from plait.wire.passwords import import_hash


async def import_user(admin: Client, user: User, exists: bool) -> list[str]:
    """Create the user unless it exists, and return a note for each thing that was not imported."""
    notes = ["connection and channel limits per user are not supported"] if user.limits else []
    if exists:
        return ["the user exists; its password and tags were not changed", *notes]
    rabbitmq_hash = user.hashing_algorithm or "", user.password_hash or ""
    try:
        problem = "" if user.password or import_hash(*rabbitmq_hash) else "it has no password"
    except BadRequest as error:
        problem = error.message
    if problem:
        notes.append(f"{problem}; it cannot log in until you set a password with `plait user passwd`")
    elif user.name == "guest":
        notes.append("unlike RabbitMQ, Plait lets this user log in from any host; delete it unless you need it")
    await admin.put_user(
        user.name,
        password=user.password or None,
        rabbitmq_hash=None if problem else rabbitmq_hash,
        tags=user.tag_list,
    )
    return notes
