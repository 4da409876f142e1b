"""DescribeAcls, CreateAcls and DeleteAcls, on each user's permissions in its default namespace."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from cluster.auth.acls import ACL_RIGHTS, glob_of, resource_of
from gateways.kafka.errors import Code, KafkaError
from gateways.kafka.schemas.acls import CREATE_ACLS, DELETE_ACLS, DESCRIBE_ACLS
from gateways.kafka.session import Handlers, Request, Response
from node.broker import Grant
from node.broker.auth.permissions import UserPermissions
from plait.wire.errors import PlaitError

ANY, MATCH, LITERAL, PREFIXED = 1, 2, 3, 4
ALLOW = 3
USER = "User:"
RESOURCES = {"topic": 2, "group": 3, "cluster": 4, "transactional_id": 5, "delegation_token": 6, "user": 7}
OPERATIONS = {
    "all": 2,
    "read": 3,
    "write": 4,
    "create": 5,
    "delete": 6,
    "alter": 7,
    "describe": 8,
    "cluster_action": 9,
    "describe_configs": 10,
    "alter_configs": 11,
    "idempotent_write": 12,
}
_SHOWN_AS = {
    "read": ("topic", ["read"]),
    "write": ("topic", ["write"]),
    "configure": ("topic", ["create", "delete", "alter", "alter_configs"]),
    "view": ("topic", ["describe"]),
    "create": ("topic", ["create"]),
    "group": ("group", ["read"]),
}
"""The ACLs that stand for a pattern from `plait user grant`."""


class Acl(NamedTuple):
    resource_type: int
    resource_name: str
    pattern_type: int
    principal: str
    operation: int
    host: str = "*"
    permission_type: int = ALLOW


class Source(NamedTuple):
    """The stored rule behind an ACL."""

    user: str
    namespace: str
    right: str
    rule: str


async def describe_acls(request: Request) -> Response:
    resources: dict[tuple[int, str, int], list[Response]] = {}
    for acl in _matching(await _users(request), request.body):
        entry = {"principal": acl.principal, "host": "*", "operation": acl.operation, "permission_type": ALLOW}
        resources.setdefault(acl[:3], []).append(entry)
    return {
        "resources": [
            {"resource_type": kind, "resource_name": name, "pattern_type": pattern, "acls": acls}
            for (kind, name, pattern), acls in resources.items()
        ]
    }


async def create_acls(request: Request) -> Response:
    results: list[Response] = []
    namespaces: dict[str, str] = {}
    for creation in request.body.creations:
        try:
            namespaces = namespaces or {each.name: each.default_namespace for each in await _users(request)}
            rule, user = _rule(creation), creation.principal.removeprefix(USER)
            if user not in namespaces:
                raise _refusal(f"there is no user {user!r:.300}; create it before its ACLs")
            await request.broker.permissions.grant(user, Grant(namespaces[user], (), (), (), acls=[rule])).wait()
        except (KafkaError, PlaitError) as error:
            results.append(request.failure(error))
        else:
            results.append({})
    return {"results": results}


async def delete_acls(request: Request) -> Response:
    results: list[Response] = []
    for each in request.body.filters:
        try:
            results.append({"matching_acls": await _delete(request, each)})
        except (KafkaError, PlaitError) as error:
            results.append(request.failure(error))
    return {"filter_results": results}


async def _delete(request: Request, wanted: Any) -> list[Response]:
    found = _matching(await _users(request), wanted)
    sources = dict.fromkeys(source for each in found.values() for source in each)
    if wanted.operation != ANY and any(source.right == "configure" for source in sources):
        raise _refusal(
            "Create, Delete, Alter and AlterConfigs are one configure permission here; remove them without "
            "naming an operation, or use `plait user revoke`"
        )
    for user, namespace, right, rule in sources:
        patterns = {"read": [], "write": [], "configure": [], right: [rule]}
        await request.broker.permissions.revoke(user, Grant(namespace, **patterns), False).wait()
    return [acl._asdict() for acl in found]


async def _users(request: Request) -> list[UserPermissions]:
    if not request.session.login.required:
        raise KafkaError(Code.SECURITY_DISABLED, "authentication is off; start a node with --admin-password-file")
    return await request.broker.users.names().wait()


def _rule(creation: Any) -> str:
    """Return the stored form of an ACL. Raises KafkaError if Plait cannot enforce it."""
    resource, operation = _word(RESOURCES, creation.resource_type), _word(OPERATIONS, creation.operation)
    name, is_prefix = creation.resource_name, creation.resource_pattern_type == PREFIXED
    if creation.permission_type != ALLOW:
        raise _refusal("Plait has only allow rules; whatever no rule allows is denied")
    if creation.host != "*":
        raise _refusal(f"Plait's rules apply to all hosts; use '*' instead of {creation.host!r:.100}")
    if not creation.principal.startswith(USER) or creation.principal == USER + "*":
        raise _refusal(f"a rule belongs to one user; use User:NAME instead of {creation.principal!r:.300}")
    if not name or creation.resource_pattern_type not in (LITERAL, PREFIXED):
        raise _refusal("a rule needs a literal or prefixed resource name")
    if resource == "cluster" and (name != "kafka-cluster" or is_prefix):
        raise _refusal("the name of the cluster resource is kafka-cluster")
    if (resource, operation) not in ACL_RIGHTS:
        supported = ", ".join(each for kind, each in ACL_RIGHTS if kind == resource) or "nothing"
        fix = {"topic": "`plait user grant --configure`", "cluster": "`plait user promote`"}.get(resource)
        raise _refusal(
            f"Plait has no separate right for {operation} on a {resource}, only for {supported}"
            + (f"; see {fix}" if fix else "")
        )
    return f"{resource} {operation} {glob_of(name, is_prefix)}"


def _matching(users: list[UserPermissions], wanted: Any) -> dict[Acl, list[Source]]:
    found: dict[Acl, list[Source]] = {}
    if wanted.host_filter in (None, "*") and wanted.permission_type in (ANY, ALLOW):
        for user in users:
            for acl, source in _acls(user) if wanted.principal_filter in (None, USER + user.name) else ():
                if _matches(acl, wanted):
                    found.setdefault(acl, []).append(source)
    return found


def _acls(user: UserPermissions) -> Iterator[tuple[Acl, Source]]:
    """Leaves out the patterns that are neither a name nor a prefix."""
    grant = next((each for each in user.permissions if each.namespace == user.default_namespace), None)
    for right in (*_SHOWN_AS, "acls") if grant is not None else ():
        for rule in getattr(grant, right):
            if right == "acls":
                resource, operation, glob = rule.split(" ", 2)
                operations = [operation]
            else:
                (resource, operations), glob = _SHOWN_AS[right], rule
            if (pattern := resource_of(glob)) is not None:
                where = RESOURCES[resource], pattern[0], PREFIXED if pattern[1] else LITERAL
                source = Source(user.name, user.default_namespace, right, rule)
                yield from ((Acl(*where, USER + user.name, OPERATIONS[each]), source) for each in operations)


def _matches(acl: Acl, wanted: Any) -> bool:
    name, pattern_type = wanted.resource_name_filter, wanted.pattern_type_filter
    if wanted.resource_type_filter not in (ANY, acl.resource_type) or wanted.operation not in (ANY, acl.operation):
        return False
    if pattern_type != MATCH or name is None:
        return pattern_type in (ANY, MATCH, acl.pattern_type) and name in (None, acl.resource_name)
    return name.startswith(acl.resource_name) if acl.pattern_type == PREFIXED else acl.resource_name in (name, "*")


def _word(numbers: dict[str, int], number: int) -> str:
    return next((word for word, each in numbers.items() if each == number), f"type {number}")


def _refusal(reason: str) -> KafkaError:
    return KafkaError(Code.INVALID_REQUEST, reason)


HANDLERS: Handlers = {DESCRIBE_ACLS: describe_acls, CREATE_ACLS: create_acls, DELETE_ACLS: delete_acls}
