"""A session's administration of nodes, settings, users, token issuers and permissions.

Only administrators may use it, except that users manage their own credentials, monitors see the status, and a
Kafka ACL on the cluster allows some actions. `Guard.administer` checks this and begins an audit entry, whose `was`
field has the values before the change. `audited.follow` completes the entry with the outcome of a promise.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import structlog
from msgspec import to_builtins

from cluster.auth.acls import DENY
from cluster.auth.users import EVERYONE, User
from cluster.catalogue.cluster_settings import NAMES as SETTING_NAMES
from node.advice import Advice
from node.broker.access.guard import GuardedService
from node.broker.admin.virtual_hosts import NamespaceInfo
from node.broker.audit import AuditedRequest
from node.broker.auth.permissions import AclEditor, Grant, UserPermissions
from node.broker.auth.users import AccessKeyInfo, UserInfo
from node.broker.results import ClusterStatus, SettingInfo
from node.comparison.results import ComparisonProgress
from plait.common.plural import plural
from plait.wire.errors import BadRequest
from plait.wire.passwords import Salting, import_hash
from replication.runtime.promise import Promise, resolved

_logger = structlog.get_logger("plait.auth")


class SessionCluster(GuardedService):
    def status(self) -> Promise[ClusterStatus]:
        if not self._guard.monitors:
            self._guard.require_administrator("see the cluster's status")
        return self._broker.cluster.status()

    async def advice(self) -> list[Advice]:
        """Return what needs an operator's attention, as far as the user may see it."""
        self._guard.require_login()
        if not self._guard.unrestricted:
            return self._broker.cluster.public_advice()
        status = await self._broker.cluster.status().wait()
        return [advice for advice in (*status.advice, *status.comparison.advice) if advice.severity != "info"]

    def change_node(self, node_id: int, state: str) -> Promise[None]:
        with self._guard.administer("change a node", node_id, state=state) as audited:
            return audited.follow(self._broker.cluster.change_node(node_id, state))

    def start_comparison(self, keep: Mapping[str, int]) -> Promise[ComparisonProgress]:
        with self._guard.administer("compare replicas", list(keep), keep=dict(keep)) as audited:
            return audited.follow(self._broker.cluster.compare(0, keep))

    def comparison_progress(self, request: int) -> Promise[ComparisonProgress]:
        self._guard.require_administrator("compare replicas")
        return self._broker.cluster.compare(request, keep={})

    def check_may_import(self) -> None:
        self._guard.require_administrator("import, apply or export definitions")

    def log_applied(
        self, action: str, place: str, changes: Mapping[str, tuple[Any, Any]], forced: bool
    ) -> AuditedRequest:
        """Audit one change of `plait apply`. `changes` has the old and the new value of each field."""
        values = {name: new for name, (_, new) in changes.items() if new is not None}
        was = {name: old for name, (old, _) in changes.items() if old is not None}
        return self._guard.log(
            f"apply definitions: {action}", place, values=values, was=was, forced=forced, fields=list(changes)
        )

    def log_refused_file(self, errors: int, risks: int) -> None:
        """Audit a refused `plait apply`. `risks` counts the risky changes that the user has not forced."""
        refusal = BadRequest(f"the file has {plural(errors, 'error')} and {plural(risks, 'unforced risk')}")
        self._guard.log("apply definitions", target="").end(refusal)

    def settings(self) -> Promise[list[SettingInfo]]:
        self._guard.require_administrator("see cluster settings")
        return self._broker.cluster.settings()

    def change_settings(self, values: Mapping[str, Any], reset: Sequence[str]) -> Promise[list[SettingInfo]]:
        names = [*values, *reset]
        was = {name: getattr(self._guard.catalogue.settings, name) for name in SETTING_NAMES if name in names}
        with self._guard.administer("change cluster settings", names, settings=dict(values), was=was) as audited:
            return audited.follow(self._broker.cluster.change_settings(values, reset))


class SessionUsers(GuardedService):
    def create(self, name: str, password_hash: str, administrator: bool) -> Promise[None]:
        with self._guard.administer("create a user", name, administrator=administrator) as audited:
            return audited.follow(self._broker.users.create(name, password_hash, administrator))

    def put(
        self,
        name: str,
        *,
        password: str | None = None,
        rabbitmq_hash: tuple[str, str] | None = None,
        tags: Sequence[str],
        keeps_logins: bool = False,
    ) -> Promise[bool]:
        """Create or update a user, and return whether it is new. See `UserAdmin.put`.

        `rabbitmq_hash` is (hashing_algorithm, password_hash), and counts only without `password`.
        """
        sets_password = password is not None or rabbitmq_hash is not None
        with self._guard.administer(
            "create or update a user",
            name,
            tags=list(tags),
            sets_password=sets_password,
            was=self._tags_for_audit(name),
        ) as audited:
            password_hash = import_hash(*rabbitmq_hash) if rabbitmq_hash and password is None else None
            return audited.follow(self._broker.users.put(name, password, password_hash, tags, keeps_logins))

    async def change(
        self, name: str, *, password: str | None, tags: Sequence[str], default_namespace: str | None
    ) -> None:
        """Change an existing user. None keeps a value. The step that can be refused comes first."""
        with self._guard.administer(
            "change a user",
            name,
            tags=list(tags),
            sets_password=password is not None,
            default_namespace=default_namespace,
            was=self._tags_for_audit(name),
        ):
            if default_namespace:
                self._broker.vhosts.find(default_namespace)
            await self._broker.users.put(name, password, None, tags).wait()
            if default_namespace is not None:
                await self._broker.permissions.set_default_namespace(name, default_namespace).wait()

    def put_hashed(self, name: str, password_hash: str | None, tags: Sequence[str]) -> Promise[bool]:
        """Like `put`, with a hash in its stored form."""
        with self._guard.administer(
            "create or update a user",
            name,
            tags=list(tags),
            sets_password=password_hash is not None,
            was=self._tags_for_audit(name),
        ) as audited:
            return audited.follow(self._broker.users.put(name, None, password_hash, tags))

    def _tags_for_audit(self, name: str) -> dict[str, list[str]] | None:
        user = self._guard.catalogue.definitions.users.get(name)
        return {"tags": list(user.tags)} if user else None

    def names(self) -> Promise[list[UserPermissions]]:
        self._guard.require_administrator("list users")
        grants_of = self._broker.permissions.grants_of
        principal_of = self._guard.catalogue.accounts.principal

        def with_grants(users: list[UserInfo]) -> list[UserPermissions]:
            return [
                UserPermissions(
                    user.name,
                    user.administrator,
                    grants_of(user.name),
                    user.tags,
                    user.login,
                    principal_of(user.name).namespace,
                )
                for user in users
            ]

        return self._broker.users.names().map(with_grants)

    def stored(self, name: str) -> User | None:
        """Return a user with its password hashes, from this node's catalogue."""
        self._guard.require_administrator("export users")
        return self._guard.catalogue.definitions.users.get(name)

    def not_exportable(self, name: str) -> list[str]:
        """Name what a user has that RabbitMQ's definitions cannot hold."""
        user = self.stored(name)
        grants = self._broker.permissions.grants_of(name)
        acls = [acl for grant in grants for acl in grant.acls]
        lost = []
        if user and user.namespace:
            lost.append("default namespace")
        if self._guard.catalogue.accounts.keys.of(name):
            lost.append("access keys")
        if acls:
            lost.append("Kafka ACLs")
        if any(acl.startswith(DENY) for acl in acls):
            lost.append("deny rules, without which it may do more")
        if any(grant.view or grant.group or grant.create for grant in grants):
            lost.append("view, group and create rights")
        return lost

    def set_password(self, name: str, password_hash: str) -> Promise[None]:
        """Change a password. Every user may change their own."""
        self._require_self_or_administrator(name, "change another user's password")
        with self._guard.log("change a password", name) as audited:
            return audited.follow(self._broker.users.set_password(name, password_hash))

    async def set_plain_password(self, name: str, password: str) -> None:
        self._require_self_or_administrator(name, "change another user's password")
        await self.set_password(name, await self._broker.users.hash_for(name, password)).wait()

    def saltings(self, name: str) -> Promise[dict[str, Salting]]:
        """Return the salt and iterations, by SCRAM mechanism, with which a client hashes a new password."""
        self._require_self_or_administrator(name, "change another user's password")
        return self._broker.users.saltings(name)

    def rotate_password(self, name: str, password_hash: str, keep_old_ms: int) -> Promise[None]:
        self._require_self_or_administrator(name, "change another user's password")
        with self._guard.log("change a password", name, keep_old_ms=keep_old_ms) as audited:
            return audited.follow(self._broker.users.rotate_password(name, password_hash, keep_old_ms))

    def disconnect(self, name: str) -> Promise[None]:
        with self._guard.administer("close a user's connections", name) as audited:
            return audited.follow(self._broker.users.disconnect(name))

    def set_credential(self, name: str, mechanism: str, password_hash: str) -> Promise[None]:
        """Set a user's SCRAM credential, or delete it if `password_hash` is empty."""
        with self._guard.administer(
            "change a SCRAM credential", name, mechanism=mechanism, deletes=not password_hash
        ) as audited:
            return audited.follow(self._broker.users.set_credential(name, mechanism, password_hash))

    def has_credential(self, name: str, mechanism: str) -> Promise[bool]:
        """Return whether a user has a SCRAM credential.

        The right to change credentials is enough, because the response to a deletion reveals the same.
        """
        self._guard.require_administrator("change a SCRAM credential")
        return self._broker.users.credentials().map(lambda stored: mechanism in stored.get(name, ()))

    def credentials(self) -> Promise[dict[str, dict[str, int]]]:
        self._guard.require_administrator("list SCRAM credentials")
        return self._broker.users.credentials()

    def set_administrator(self, name: str, administrator: bool) -> Promise[None]:
        with self._guard.administer("promote a user" if administrator else "demote a user", name) as audited:
            return audited.follow(self._broker.users.set_administrator(name, administrator))

    def delete(self, name: str) -> Promise[None]:
        with self._guard.administer("delete a user", name) as audited:
            return audited.follow(self._broker.users.delete(name))

    def create_key(self, user: str, key_id: str, secret: str) -> Promise[None]:
        self._require_self_or_administrator(user, "create another user's access key")
        # This call raises for a malformed key, so the audit log gets only an id that has passed that check.
        promise = self._broker.users.create_key(user, key_id, secret)
        return self._guard.log("create an access key", user, key_id=key_id).follow(promise)

    def keys(self, user: str) -> Promise[list[AccessKeyInfo]]:
        self._require_self_or_administrator(user, "list another user's access keys")
        return self._broker.users.keys(user)

    def delete_key(self, user: str, key_id: str) -> Promise[None]:
        self._require_self_or_administrator(user, "delete another user's access key")
        deleted = self._broker.users.delete_key(user, key_id)
        # Logged on success only, because a wrong id may be a pasted secret.
        return deleted.map(lambda _: self._guard.log("delete an access key", user, key_id=key_id).end())

    def _require_self_or_administrator(self, user: str, action: str) -> None:
        is_own_account = user != "" and user == self._guard.user
        if not is_own_account:
            self._guard.require_administrator(action)
        elif self._guard.who.is_external:  # a new credential could outlast the token or certificate
            self._guard.require_administrator("manage credentials after a login with a token or certificate")


class SessionIssuers(GuardedService):
    def put(self, fields: dict[str, Any], key_set: bytes) -> Promise[None]:
        old = self._guard.catalogue.accounts.issuers.by_name.get(str(fields.get("name")))
        was = {name: value for name, value in old.to_fields().items() if name != "keys"} if old else None
        with self._guard.administer(
            "trust a token issuer", fields.get("name"), settings=fields, was=was
        ) as audited:
            return audited.follow(self._broker.issuers.put(fields, key_set))

    def all(self) -> Promise[list[dict[str, Any]]]:
        self._guard.require_administrator("list token issuers")
        return self._broker.issuers.all()

    def delete(self, name: str) -> Promise[None]:
        with self._guard.administer("remove a token issuer", name) as audited:
            return audited.follow(self._broker.issuers.delete(name))


class SessionPermissions(GuardedService):
    def grant(self, user: str, grant: Grant) -> Promise[list[Grant]]:
        with self._guard.administer(
            "add ACLs" if grant.acls else "grant permissions", user, **to_builtins(grant)
        ) as audited:
            self._log_effects(user, grant, remove=False)
            return audited.follow(self._broker.permissions.grant(user, grant))

    def effects_on_others(self, user: str, grant: Grant, remove: bool, everything: bool) -> list[str]:
        self._guard.require_administrator("revoke permissions" if remove else "grant permissions")
        return self._broker.permissions.effects_on_others(user, grant, remove, everything)

    def _grant_for_audit(self, user: str, grant: Grant) -> object:
        """Return the user's present permissions in the namespace of `grant`, for the audit entry's `was`."""
        vhost = self._guard.catalogue.definitions.vhosts.name_of(grant.namespace)
        return to_builtins(self._broker.permissions.grant_in(user, vhost))

    def _log_effects(self, user: str, grant: Grant, remove: bool, everything: bool = False) -> None:
        """Log a warning if a rule on groups affects other users. Kafka's protocol cannot return warnings."""
        for effect in self._broker.permissions.effects_on_others(user, grant, remove, everything):
            _logger.warning(
                "a rule on groups affects other users", holder=user, namespace=grant.namespace, effect=effect
            )

    def of(self, user: str, namespace: str) -> Grant | None:
        """Return a user's permissions in a namespace, from this node's catalogue."""
        self._guard.require_administrator("list permissions")
        return self._broker.permissions.grant_in(user, self._guard.catalogue.definitions.vhosts.name_of(namespace))

    def replace(self, user: str, grant: Grant) -> Promise[bool]:
        with self._guard.administer(
            "set permissions", user, **to_builtins(grant), was=self._grant_for_audit(user, grant)
        ) as audited:
            return audited.follow(self._broker.permissions.replace(user, grant))

    def revoke(self, user: str, grant: Grant, everything: bool) -> Promise[list[Grant]]:
        was = self._grant_for_audit(user, grant)
        with self._guard.administer(
            "revoke permissions", user, **to_builtins(grant), everything=everything, was=was
        ) as audited:
            self._log_effects(user, grant, remove=True, everything=everything)
            return audited.follow(self._broker.permissions.revoke(user, grant, everything))

    def by_principal(self, to_change: bool) -> Promise[dict[str, Grant]]:
        """Return each user's permissions in its default namespace, by user, for Kafka's ACL requests.

        EVERYONE (Kafka's `User:*`) has no default namespace, so the session's is used. `to_change` says that the
        request will change ACLs, and not only list them.
        """
        self._guard.require_administrator("change ACLs" if to_change else "list ACLs")

        def grants() -> Promise[dict[str, Grant]]:  # runs once this node's copy of the catalogue is current
            definitions = self._guard.catalogue.definitions
            namespaces = {EVERYONE: self._guard.names.name}
            for user in definitions.users.all():
                namespaces[user.name] = user.namespace
            by_user = {}
            for name, namespace in namespaces.items():
                grant = self._broker.permissions.grant_in(name, definitions.vhosts.name_of(namespace))
                if grant is not None:
                    by_user[name] = grant
            return resolved(by_user)

        return self._broker.when_current(grants)

    def acl_editor(self) -> AclEditor:
        """Return a function with which one Kafka request creates or deletes ACLs.

        The function's argument `right` names a field of `Grant`. New rules always go into "acls". But Kafka
        clients also see the other rights, such as "read", as ACLs, and so can remove a rule from any field.

        The caller's permission is checked only once, here, because the request may delete the ACL that gives it.
        """
        guard = self._guard
        permissions = self._broker.permissions
        guard.require_administrator("change ACLs")

        def change(user: str, right: str, rule: str, remove: bool) -> Promise[Any]:
            assert remove or right == "acls", f"a Kafka request cannot add a {right} rule"
            # An empty `user` is EVERYONE, whose rules go into the caller's own default namespace.
            namespace = guard.catalogue.accounts.principal(user or guard.user).namespace
            rules: dict[str, list[str]] = {"read": [], "write": [], "configure": []}  # `Grant` requires these
            rules[right] = [rule]
            grant = Grant(namespace, **rules)
            action = "revoke permissions" if remove else "grant permissions"
            with guard.log(action, user or "*", **to_builtins(grant)) as audited:
                self._log_effects(user, grant, remove)
                if remove and right != "acls":
                    return audited.follow(permissions.revoke(user, grant, everything=False))
                return audited.follow(permissions.change_acl(user, namespace, rule, remove))

        return change

    def set_default_namespace(self, user: str, namespace: str) -> Promise[None]:
        was = {"namespace": self._guard.catalogue.accounts.principal(user).namespace}
        with self._guard.administer("set a default namespace", user, namespace=namespace, was=was) as audited:
            return audited.follow(self._broker.permissions.set_default_namespace(user, namespace))

    def namespaces(self) -> Promise[list[NamespaceInfo]]:
        self._guard.require_administrator("list namespaces")
        return self._broker.vhosts.namespaces()

    def create_namespace(self, name: str, adopt: bool) -> Promise[list[str]]:
        with self._guard.administer("create a namespace", name, adopt=adopt) as audited:
            return audited.follow(self._broker.vhosts.create_namespace(name, adopt))

    def delete_namespace(self, name: str, force: bool = False) -> Promise[None]:
        with self._guard.administer("delete a namespace", name) as audited:
            return audited.follow(self._broker.vhosts.delete(name, force))
