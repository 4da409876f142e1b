"""Says which actions a session's user would be refused, and why, without attempting or auditing them.

The web console uses this to disable buttons. Each action has a *check*: a function without arguments that raises
if the user lacks the right.

Many checks are methods such as `key`, `delete_key` or `read_keys`. Those change nothing: they check the right to
an action, and return the key that it would act on. The key is not needed here.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from node.broker.access.guard import Guard
from node.broker.access.session import BrokerSession
from node.broker.auth.rights import Right
from node.broker.exchanges.admin import BindingInfo

BINDINGS_MAX = 500
"""The most bindings that `unbind` checks. The console shows no more."""
Denied = dict[str, str]
"""Maps each refused action to its error message. An unlisted action may still be refused for its arguments."""


class Denials:
    def __init__(self, session: BrokerSession) -> None:
        self._session = session
        self._guard: Guard = session._guard

    def general(self) -> Denied:
        guard = self._guard
        policies = self._session.policies

        def administrator(action: str) -> Callable[[], None]:
            return partial(guard.require_administrator, action)

        # A session in the default namespace can create a queue in any other, by a name such as "shop.orders".
        # So for such a session, the right to create in any namespace is enough.
        in_default_namespace = not guard.names.name
        create = partial(guard.require_some, "create", anywhere=in_default_namespace)
        return self._refusals(
            create_queue=create,
            create_topic=create,
            create_exchange=partial(guard.require_some, "configure"),
            create_user=administrator("create or update a user"),
            change_policy=partial(policies.require_manager, operator=False),
            change_operator_policy=partial(policies.require_manager, operator=True),
            change_quotas=administrator("change quotas"),
            nodes=administrator("see the cluster's status"),
            users=administrator("list users"),
            audit=administrator("read the audit log"),
            archive=self._session.backup.require_access,
        )

    def destination(self, kind: str, name: str) -> Denied:
        session = self._session
        read = self._right_check("read", name)
        write = self._right_check("write", name)
        check_delete = partial(session.admin.delete_key, name)
        denied = self._refusals(
            publish=write, bind=write, browse=read, edit=self._right_check("configure", name), delete=check_delete
        )
        if kind == "topic":
            return denied | self._refusals(create_subscription=read)
        check_purge = partial(session.queues.purge_key, name)
        return denied | self._refusals(
            pause=self._right_check("alter_configs", name),
            purge=check_purge,
            redrive=read,
            cancel=partial(session.jobs.cancel_key, name),
            retry=lambda: (read(), write()),
            restore=session.backup.require_access,
        )

    def subscription(self, topic: str, name: str) -> Denied:
        service = self._session.subscriptions
        change = partial(service.configure_keys, topic, name, "alter_configs")
        return self._refusals(
            browse=self._right_check("read", topic),
            edit=change,
            pause=change,
            purge=partial(service.read_keys, topic, name),
            delete=partial(service.configure_keys, topic, name, "delete"),
        )

    def group(self, name: str, topics: Sequence[str]) -> Denied:
        def check_delete() -> None:
            key = self._guard.used_group_key(name, "delete")
            # Unless an ACL allows the deletion, the user needs the right to read all the group's topics.
            if not self._guard.acl("group", "delete", key):
                for topic in topics:
                    self._guard.key("read", topic)

        read_keys = self._session.subscriptions.read_keys
        # For each topic, this has {"reset": why it is refused}, or {} if it is allowed.
        reset_refusals = [self._refusals(reset=partial(read_keys, topic, name)) for topic in topics]
        denied = self._refusals(delete=check_delete)
        # Offsets can be reset for a single topic, so the action is refused only if every topic refuses it.
        if reset_refusals and all(reset_refusals):
            denied |= reset_refusals[0]
        return denied

    def exchange(self, name: str) -> Denied:
        service = self._session.exchanges
        return self._refusals(
            publish=partial(service.authorize, name, ""),
            bind=partial(service.require, "read", name),
            delete=partial(service.require, "configure", name),
        )

    def unbind(self, bindings: Sequence[BindingInfo]) -> list[str]:
        """For each of the first BINDINGS_MAX bindings, return why it may not be removed, or "" if it may."""
        check = self._session.exchanges.check_binding
        return [self._guard.why_refused(partial(check, binding)) for binding in bindings[:BINDINGS_MAX]]

    def _right_check(self, right: Right, name: str) -> Callable[[], str]:
        return partial(self._guard.key, right, name)

    def _refusals(self, **checks: Callable[[], object]) -> Denied:
        """Run each action's check, and return the actions that are refused."""
        denied = {}
        for action, check in checks.items():
            message = self._guard.why_refused(check)
            if message:
                denied[action] = message
        return denied
