"""A session's policies. `PolicyAdmin` documents the changes. Reads use this node's catalogue."""

from __future__ import annotations

from cluster.policies.policy import NO_POLICIES, AppliedPolicies, Policy, check_policy
from node.broker.access.exchanges import SessionExchanges
from node.broker.access.guard import Guard, GuardedService
from node.broker.auth.access_control import ANY_RIGHT
from node.broker.facade import Broker
from replication.runtime.promise import Promise, resolved

POLICYMAKER = "policymaker"
"""The tag of users who may manage ordinary policies in the namespaces where they have a permission."""
ROUTING_KEYS = ("dead-letter-exchange", "dead-letter-routing-key", "alternate-exchange")


class SessionPolicies(GuardedService):
    def __init__(self, broker: Broker, guard: Guard, exchanges: SessionExchanges) -> None:
        super().__init__(broker, guard)
        self._exchanges = exchanges
        self._definitions = guard.catalogue.definitions

    def current(self) -> Promise[list[Policy]]:
        """Like `list`, once this node's catalogue is up to date."""
        self._require_member()
        return self._broker.when_current(lambda: resolved(self.list()))

    def list(self) -> list[Policy]:
        """Return the policies by name, and then the operator policies."""
        self._require_member()
        return self._definitions.policies.all(self._host)

    def put(self, policy: Policy) -> Promise[bool]:
        """Raises PermissionDenied, and NameInvalid, SettingInvalid or BadRequest for an invalid policy."""
        self._require_manager(policy.operator)
        check_policy(policy)
        self._require_routing(policy)
        guard = self._guard
        fields = {"operator": policy.operator, "pattern": policy.pattern, "definition": policy.definition}
        guard.log("set policy", policy.name, namespace=guard.names.name, **fields)
        return self._broker.policies.put(guard.names.name, policy)

    def delete(self, name: str, operator: bool = False) -> Promise[bool]:
        self._require_manager(operator)
        self._guard.log("delete policy", name, namespace=self._guard.names.name, operator=operator)
        return self._broker.policies.delete(self._guard.names.name, name, operator)

    def of_queue(self, name: str) -> AppliedPolicies:
        """Return what applies to a queue or topic. Nothing does if it is missing or hidden from the user."""
        key = self._guard.names.qualify(name)
        topic = self._guard.catalogue.topic(key)
        if topic is None or topic.overlay is None or not self._guard.may_list(key):
            return NO_POLICIES
        return topic.overlay.policies

    def of_exchange(self, name: str) -> AppliedPolicies:
        """Like `of_queue`, but the exchange need not exist."""
        is_visible = self._exchanges.may_list(name)
        return self._definitions.policies.of_exchange(self._host, name) if is_visible else NO_POLICIES

    @property
    def _host(self) -> str:
        return self._definitions.hosts.name_of(self._guard.names.name)

    def _require_member(self) -> None:
        guard = self._guard
        if not guard.unrestricted and not any(guard.rules_here(right) for right in ANY_RIGHT):
            guard.refuse(f"permission in namespace {guard.names.name!r}")

    def _require_manager(self, operator: bool) -> None:
        user = self._definitions.users.get(self._guard.user)
        if operator or user is None or POLICYMAKER not in user.tags:
            self._guard.require_administrator("change operator policies" if operator else "change policies")
        self._require_member()

    def _require_routing(self, policy: Policy) -> None:
        """Routing messages elsewhere needs read on the source, which may be any future name, and write there."""
        guard, definition = self._guard, policy.definition
        keys = [key for key in ROUTING_KEYS if key in definition]
        if keys and not guard.may_all("read"):
            guard.refuse(f"read permission on every name ('*'), which a policy with {keys[0]} needs")
        if "dead-letter-routing-key" in definition and not guard.may_all("write"):
            # It also redirects the queues that name another exchange themselves.
            guard.refuse("write permission on every name ('*'), which a policy with dead-letter-routing-key needs")
        for key in ("dead-letter-exchange", "alternate-exchange"):
            if key in definition:
                self._exchanges.require("write", definition[key])
