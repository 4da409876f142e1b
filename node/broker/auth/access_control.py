"""A node's view of who may do what.

A user's rules come from its own grants and Kafka ACLs, and from the ACLs of `User:*` (EVERYONE). They are compiled
on first use, and dropped whenever users, permissions or namespaces change in the catalogue.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from cluster.admission.limit_log import LimitLog
from cluster.auth.accounts import ADMINISTRATOR
from cluster.auth.acls import DENY
from cluster.auth.patterns import Rule, split_rules
from cluster.auth.principal import Principal
from cluster.auth.users import EVERYONE, NO_PERMISSIONS, Permissions
from cluster.catalogue.group_owners import GroupClaim, GroupOwners
from cluster.catalogue.machine import Catalogue
from node.broker.audit import AuditLog
from node.broker.auth.rights import Acls, Right, compile_acls, compile_grant, compile_rights
from plait.wire.errors import NotFound, PermissionDenied
from replication.runtime.environment import Clock

RIGHTS: tuple[Right, ...] = ("read", "write", "configure")
Rules = dict[tuple[str, Right], list[Rule]]
"""One user's compiled patterns by (namespace, right). No list is empty."""
CLAIMED_CHARACTERS_MAX = 300
"""Only a Redis group can have a longer name. Names that begin with this many equal characters share an owner."""


def claimed_name(group_key: str) -> str:
    """Return the name under which a group's owner is stored. The key has not been validated."""
    return group_key[:CLAIMED_CHARACTERS_MAX].encode(errors="replace").decode()


class AccessControl:
    """Reads permissions from the local catalogue, and tells open sessions when they change (`Broker.access`)."""

    def __init__(
        self,
        catalogue: Catalogue,
        clock: Clock,
        enforced: Callable[[], bool],
        limits_reached: LimitLog,
        check_current: Callable[[], None] = lambda: None,
    ) -> None:
        self.check_current = check_current
        """Raises Unavailable if this node may have missed a grant."""
        self.catalogue = catalogue
        self.enforced = enforced
        """Returns whether authentication is on."""
        self.listeners: dict[Callable[[], None], None] = {}
        """An ordered set with one callback for each open session."""
        self.limits_reached = limits_reached
        """Where sessions record the refusals of limits that belong to no partition."""
        self.audit = AuditLog(clock)
        self.pending_claims = GroupOwners()
        """This node's claims on groups that have yet to reach the catalogue."""
        self.record_claim: Callable[[GroupClaim], None] = lambda claim: None
        """Submits a claim (group_claims.py). Raises LimitReached."""
        self._rules: dict[str, Rules] = {}
        self._acls: dict[str, dict[str, Acls]] = {}  # by user and namespace; `rules` fills it
        self._reserved: dict[str, list[Rule]] = {}  # all users' group patterns, by namespace

    def reconcile(self) -> None:
        """Apply a change of users, permissions or namespaces to all open sessions."""
        self._rules.clear()
        self._acls.clear()
        self._reserved.clear()
        for listener in list(self.listeners):
            listener()

    def is_registered(self, namespace: str) -> bool:
        """Return whether a named namespace has a virtual host in the catalogue, and is not just a name prefix."""
        return bool(namespace) and self.catalogue.definitions.vhosts.of_namespace(namespace) is not None

    def namespace_of(self, virtual_host: str, who: Principal) -> str:
        """Return the namespace of a virtual host that the user may open. Raises PermissionDenied or NotFound.

        Without authentication, an unknown virtual host has the unregistered namespace of the same name.
        """
        vhost = self.catalogue.definitions.vhosts.named(virtual_host)
        namespace = virtual_host.removeprefix("/") if vhost is None else vhost.namespace
        if not self.is_member(who.user, namespace):
            self.check_current()  # raises a temporary error instead, if this node may have missed a grant
            self.audit.denied(who, f"no permission in virtual host {virtual_host!r}")
            raise PermissionDenied(f"user {who.user!r} has no permission in virtual host {virtual_host!r}")
        if vhost is not None:
            is_missing = vhost.state != "open"
        else:
            # An unknown virtual host may be opened only without authentication, and only if its namespace is not
            # registered. The default namespace always exists.
            is_missing = namespace != "" and (self.enforced() or self.is_registered(namespace))
        if is_missing:
            raise NotFound(f"vhost {virtual_host} not found")
        return namespace

    def is_member(self, user: str, namespace: str) -> bool:
        """Return whether the user has any permission in a namespace."""
        restricted = self.enforced() and not self.is_administrator(user)
        # "any" is the name of a right (rights.py): that to see a queue, topic or exchange.
        return not restricted or (namespace, "any") in self.rules(user)

    def is_administrator(self, user: str) -> bool:
        account = self.catalogue.definitions.users.get(user)
        return account is not None and ADMINISTRATOR in account.tags

    def has_tag(self, user: str, tag: str) -> bool:
        account = self.catalogue.definitions.users.get(user)
        return account is not None and tag in account.tags

    def rules(self, user: str) -> Rules:
        rules = self._rules.get(user)
        if rules is None:
            rules = {}
            acls = {}
            for namespace, granted in self._permissions(user):
                acls[namespace] = compile_acls(split_rules(granted.acls))
                for right, patterns in compile_rights(granted, acls[namespace]).items():
                    assert patterns, "the presence of a right in `Rules` already gives access to the namespace"
                    rules[namespace, right] = patterns
            self._rules[user] = rules
            self._acls[user] = {namespace: compiled for namespace, compiled in acls.items() if compiled}
        return rules

    def acls(self, user: str) -> dict[str, Acls]:
        """Return the ACLs that apply to a user, by namespace. An administrator has none."""
        if user not in self._acls:
            self.rules(user)  # also fills `_acls`
        return self._acls[user]

    def _permissions(self, user: str) -> Iterator[tuple[str, Permissions]]:
        """Yield each namespace with the user's permissions there, including the ACLs of `User:*`.

        The deny rules of `User:*` apply in every namespace, and its allow rules only in the user's default one.
        Permissions are stored by virtual host, and each virtual host has one namespace.
        """
        users = self.catalogue.definitions.users
        vhosts = self.catalogue.definitions.vhosts
        account = users.get(user)
        if account is None or ADMINISTRATOR in account.tags:
            return
        by_vhost: dict[str, Permissions] = {}
        default_vhost = vhosts.of_namespace(account.namespace)
        if default_vhost:  # `User:*` applies there even if the user has no permissions of its own
            by_vhost[default_vhost.name] = NO_PERMISSIONS
        by_vhost.update(users.permissions_of(user))
        for vhost, granted in by_vhost.items():
            namespace = vhosts.find(vhost).namespace
            of_everyone = users.permissions(EVERYONE, vhost) or NO_PERMISSIONS
            shared = split_rules(of_everyone.acls)
            if namespace != account.namespace:
                shared = [acl for acl in shared if acl.startswith(DENY)]
            yield namespace, replace(granted, acls="\n".join(split_rules(granted.acls) + shared))

    def is_reserved(self, namespace: str, group: str) -> bool:
        """Return whether some user's `group` pattern matches a consumer group, which closes it to other users."""
        rules = self._reserved.get(namespace)
        if rules is None:
            definitions = self.catalogue.definitions
            vhost = definitions.vhosts.of_namespace(namespace)
            granted = definitions.users.permissions_in(vhost.name) if vhost is not None else []
            rules = [rule for permissions in granted for rule in compile_grant(permissions, "group")]
            self._reserved[namespace] = rules
        # A match that takes too much work returns None. To be safe, that reserves the group.
        return any(rule.matches(group) is not False for rule in rules)

    def rival(self, claim: GroupClaim) -> str:
        """Return the other user to whom a group belongs, or ""."""
        owners = self.catalogue.definitions.group_owners
        if owners.covers(claim):
            return ""
        return owners.rival(claim) or self.pending_claims.rival(claim)

    def claim(self, claim: GroupClaim) -> None:
        """Give a group to a user, unless it belongs to someone. Raises LimitReached."""
        if not self.catalogue.definitions.group_owners.covers(claim) and not self.rival(claim):
            self.record_claim(claim)
