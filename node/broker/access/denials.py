"""Says which actions a session's user would be refused, and why, without attempting or auditing them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from node.broker.access.guard import Guard
from node.broker.access.session import BrokerSession
from node.broker.auth.rights import Right
from node.broker.exchanges.admin import BindingInfo

BINDINGS_MAX = 500
"""As many as the console shows."""
Denied = dict[str, str]
"""The refusal's message, by action. An action that is missing can still be refused for its arguments."""


class Denials:
    def __init__(self, session: BrokerSession) -> None:
        self._session = session
        self._guard: Guard = session._guard

    def general(self) -> Denied:
        guard, policies = self._guard, self._session.policies
        administrator = partial(partial, guard.require_administrator)
        return self._run(
            create_queue=(create := partial(guard.require_some, "create", anywhere=not guard.names.name)),
            create_topic=create,
            create_exchange=partial(guard.require_some, "configure"),
            create_user=administrator("create or update a user"),
            change_policy=partial(policies.require_manager, False),
            change_operator_policy=partial(policies.require_manager, True),
            change_quotas=administrator("change quotas"),
            nodes=administrator("see the cluster's status"),
            users=administrator("list users"),
            audit=administrator("read the audit log"),
            archive=self._session.backup.require_access,
        )

    def destination(self, kind: str, name: str) -> Denied:
        session, read, write = self._session, self._key("read", name), self._key("write", name)
        delete = partial(session.admin.delete_key, name)
        found = self._run(publish=write, bind=write, browse=read, edit=self._key("configure", name), delete=delete)
        if kind == "topic":
            return found | self._run(create_subscription=read)
        purge = partial(session.queues.purge_key, name)
        return found | self._run(pause=self._key("alter_configs", name), purge=purge, redrive=read)

    def subscription(self, topic: str, name: str) -> Denied:
        service = self._session.subscriptions
        return self._run(
            browse=self._key("read", topic),
            edit=(change := partial(service.configure_keys, topic, name, "alter_configs")),
            pause=change,
            purge=partial(service.read_keys, topic, name),
            delete=partial(service.configure_keys, topic, name, "delete"),
        )

    def group(self, name: str, topics: Sequence[str]) -> Denied:
        def delete() -> None:
            if not self._guard.acl("group", "delete", self._guard.used_group_key(name, "delete")):
                for topic in topics:
                    self._guard.key("read", topic)

        resets = [self._run(reset=partial(self._session.subscriptions.read_keys, each, name)) for each in topics]
        return self._run(delete=delete) | min(resets, key=len, default={})  # a reset can be for one topic

    def exchange(self, name: str) -> Denied:
        service = self._session.exchanges
        return self._run(
            publish=partial(service.authorize, name, ""),
            bind=partial(service.require, "read", name),
            delete=partial(service.require, "configure", name),
        )

    def unbind(self, bindings: Sequence[BindingInfo]) -> list[str]:
        """Return the refusal, or "", for each of the first bindings."""
        check = self._session.exchanges.check_binding
        return [self._guard.why_refused(partial(check, each)) for each in bindings[:BINDINGS_MAX]]

    def _key(self, right: Right, name: str) -> Callable[[], str]:
        return partial(self._guard.key, right, name)

    def _run(self, **checks: Callable[[], object]) -> Denied:
        return {action: why for action, check in checks.items() if (why := self._guard.why_refused(check))}
